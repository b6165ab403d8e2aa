"""The nodes whose agents have probably failed, but have not been declared failed yet."""

from collections.abc import Callable


class Suspects:
    """The nodes with a confirmed gossip suspicion. Only DNS acts on them.

    A suspicion is not part of the catalog: it changes no health status and no index.
    """

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._listeners: list[Callable[[str], None]] = []

    def listen(self, on_change: Callable[[str], None]) -> None:
        """Call `on_change` with a node's name after the node is added or removed."""
        self._listeners.append(on_change)

    def update(self, name: str, *, is_suspected: bool) -> None:
        (self.names.add if is_suspected else self.names.discard)(name)
        for on_change in self._listeners:
            on_change(name)
