"""The nodes whose agents have probably failed, but have not been declared failed yet."""

from collections.abc import Callable, Sequence

from dnsserver.addresses import pack_address
from dnsserver.suspects import may_omit
from svcmesh.catalog.view.rows import ServiceRow


class Suspects:
    """The nodes with a confirmed gossip suspicion, whose instances should get no new traffic.

    A suspicion changes no health status, and no topic except `suspects_topic`. Instances are
    omitted as the last step of a lookup, so a suspicion never causes a failover.
    """

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.avoided: set[str] = set()
        """The nodes whose instances are omitted: `names`, or none if omitting is disabled."""
        self._is_omitting = True
        self._listeners: list[Callable[[str], None]] = []

    def listen(self, on_change: Callable[[str], None]) -> None:
        """Call `on_change` with a node's name after it is added to or removed from either set."""
        self._listeners.append(on_change)

    def update(self, name: str, *, is_suspected: bool) -> None:
        (self.names.add if is_suspected else self.names.discard)(name)
        (self.avoided.add if is_suspected and self._is_omitting else self.avoided.discard)(name)
        for on_change in self._listeners:
            on_change(name)

    def configure(self, *, is_omitting: bool) -> None:
        """Enable or disable omitting for all lookups, including during current suspicions."""
        self._is_omitting = is_omitting
        for name in sorted(self.names):
            self.update(name, is_suspected=True)

    def omit_from(
        self, chosen: Sequence[ServiceRow], *needs: Callable[[ServiceRow], bool]
    ) -> Sequence[ServiceRow]:
        """Return `chosen` without the instances on suspected nodes, if `may_omit` allows that.

        Each of `needs` tests whether some kind of client can use an instance. If only suspected
        instances pass such a test, they stay, because those clients would be left with none.
        """
        if not self.avoided:
            return chosen
        omitted = {row for row in chosen if row.node.name in self.avoided}
        if not omitted or not may_omit(len(omitted), len(chosen)):
            return chosen
        for is_usable in needs:
            if not any(is_usable(row) for row in chosen if row not in omitted):
                omitted = {row for row in omitted if not is_usable(row)}
        return [row for row in chosen if row not in omitted]


def has_endpoint(row: ServiceRow) -> bool:
    """Return True if the instance has an IP address and a port, which load balancers need."""
    return bool(row.record.port and pack_address(row.record.address or row.node.body.address))
