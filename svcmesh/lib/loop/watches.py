"""One-shot change callbacks, registered by topic. No I/O."""

from collections.abc import Callable, Hashable, Iterable
from functools import partial


class Watch[Topic: Hashable]:
    """A registered callback, `on_change`, that is called once when any of `topics` changes."""

    __slots__ = ("on_change", "topics")

    def __init__(self, topics: tuple[Topic, ...], on_change: Callable[[], None]) -> None:
        self.topics, self.on_change = topics, on_change


class WatchRegistry[Topic: Hashable]:
    """One-shot watches, indexed by topic. A watch is removed when it fires or is canceled."""

    __slots__ = ("_by_topic", "_waiting")

    def __init__(self) -> None:
        self._by_topic: dict[Topic, dict[Watch[Topic], None]] = {}
        self._waiting: set[Watch[Topic]] = set()

    def __len__(self) -> int:
        """Return the number of pending watches."""
        return len(self._waiting)

    def add(self, topics: Iterable[Topic], on_change: Callable[[], None]) -> Watch[Topic]:
        """Call `on_change` once, at the first change of any of `topics`."""
        watch = Watch(tuple(topics), on_change)
        self._waiting.add(watch)
        for topic in watch.topics:
            self._by_topic.setdefault(topic, {})[watch] = None
        return watch

    def watch(self, topics: Iterable[Topic], on_change: Callable[[], None]) -> Callable[[], None]:
        """Register a watch like `add`, and return a function that cancels it."""
        return partial(self.cancel, self.add(topics, on_change))

    def cancel(self, watch: Watch[Topic]) -> None:
        """Remove a watch. This has no effect if the watch has already fired."""
        self._waiting.discard(watch)
        for topic in watch.topics:
            waiting = self._by_topic.get(topic)
            if waiting is None:
                continue
            waiting.pop(watch, None)
            if not waiting:
                del self._by_topic[topic]

    def has_topics_other_than(self, topic: Topic) -> bool:
        """Return whether any topic other than `topic` is being watched."""
        return len(self._by_topic) > (topic in self._by_topic)

    def topics(self) -> list[Topic]:
        """Return all topics that have a pending watch."""
        return list(self._by_topic)

    def fire(self, topics: Iterable[Topic]) -> None:
        """Remove the watches of `topics` and call each once, by topic and then oldest first."""
        fired: dict[Watch[Topic], None] = {}
        for topic in topics:
            fired.update(self._by_topic.get(topic, {}))
        for watch in fired:
            self.cancel(watch)
        for watch in fired:
            watch.on_change()
