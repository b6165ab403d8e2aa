"""Answers that are sent again as long as what they were made from stays the same.

An answer depends on the path, the query, whether the client takes gzip and what it may see, and on
nothing else that a request says; what it was made from is named by topics, whose index rises with
every change.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final, Protocol

from msgspec import Struct

from svcmesh.net.http.messages import Request, Response

KEPT_BYTES_MAX: Final = 8 * 1024 * 1024
BODY_BYTES_MAX: Final = 512 * 1024
OVERHEAD_BYTES: Final = 1400

Topics = tuple[Hashable, ...]
Question = tuple[str, bool] | tuple[str, bool, Hashable]
"""What a client asked for, but for what it waits; whether it takes gzip; and what it may see, if
not everybody may see all."""
_NOT_ASKED: Final = ("index=", "wait=", "token=")
"""Beginnings of parameters that say nothing of what is asked for."""


class Source(Protocol):
    """What answers are made from, and who tells of its changes."""

    @property
    def index(self) -> int:
        """Rises with every change."""

    # Any: a source has topics and watches of its own.
    def topic_index(self, topics: Any) -> int:  # noqa: ANN401
        """The index of the last change of any of `topics`."""

    def watch(self, topics: Any, on_change: Callable[[], None]) -> Any:  # noqa: ANN401
        """Call `on_change` once, after the next change of any of `topics`."""

    def cancel_watch(self, watch: Any) -> None:  # noqa: ANN401
        """Forget a watch; one that has fired already is fine."""


class CachedResponse(Struct):
    """An answer and what it was made from."""

    topics: Topics
    index: int
    """Of the topics, when it was made."""
    response: Response
    seen_at: int = -1
    """The index of the whole source when the answer was known to hold."""


class ResponseCache:
    """Answers by question, `KEPT_BYTES_MAX` at most; the least recently used go first."""

    def __init__(self, source: Source) -> None:
        self.recalled = 0
        """How often."""
        self._source = source
        self._answers: OrderedDict[Question, CachedResponse] = OrderedDict()
        self._size_bytes = 0

    def get(self, question: Question) -> CachedResponse | None:
        """The answer, if what it was made from has not changed."""
        kept = self._answers.get(question)
        if kept is None:
            return None
        index = self._source.index
        if kept.seen_at != index:
            if self._source.topic_index(kept.topics) != kept.index:
                self._drop(question)
                return None
            kept.seen_at = index
        self._answers.move_to_end(question)
        return kept

    def recall(self, question: Question) -> Response | None:
        """The answer, for most of all requests: as `get`, in the least time."""
        kept = self._answers.get(question)
        if kept is None:
            return None
        if kept.seen_at != self._source.index and self.get(question) is None:
            return None
        self.recalled += 1
        return kept.response

    def put(self, question: Question, answer: CachedResponse) -> None:
        """Keep an answer, unless it is too large."""
        size_bytes = len(answer.response.body)
        if size_bytes > BODY_BYTES_MAX:
            return
        if question in self._answers:
            self._drop(question)
        self._answers[question] = answer
        self._size_bytes += size_bytes + OVERHEAD_BYTES
        while self._size_bytes > KEPT_BYTES_MAX:
            self._drop(next(iter(self._answers)))

    def _drop(self, question: Question) -> None:
        kept = self._answers.pop(question, None)
        if kept is not None:
            self._size_bytes -= len(kept.response.body) + OVERHEAD_BYTES


def question_of(request: Request) -> Question:
    """What a request asks for."""
    target, mark, query = request.target.partition("?")
    if query:
        asked = [part for part in query.split("&") if not part.startswith(_NOT_ASKED)]
        target += mark + "&".join(asked) if asked else ""
    if request.sight is None:
        return target, request.takes_gzip
    return target, request.takes_gzip, request.sight
