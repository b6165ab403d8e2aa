"""Keeps the status of Eureka instances whose agent has failed, for one lease.

An instance may have registered with an agent on another host. If that agent fails, the instance
registers with the next one, but only at its next heartbeat. Until then it is an *orphan*: nothing
tracks its lease, and nothing says that it has failed.
"""

import asyncio
from collections.abc import Callable

from msgspec import Struct

from svcmesh.catalog.view.rows import NodeRow, ServiceRow, canonical_address
from svcmesh.integrations.eureka.instances import Identity, Instance


class _Registration(Struct):
    row: ServiceRow
    rank: tuple[int, int]
    expiry: asyncio.TimerHandle | None = None
    """Set while the instance is an orphan."""


class Orphans:
    """Follows the latest registration of each instance, to tell when it becomes an orphan.

    Only a registration that was seen while its agent was alive can become one. For any other, it
    is unknown how long ago the agent failed.
    """

    def __init__(self, on_expired: Callable[[ServiceRow], None]) -> None:
        """`on_expired` is called when an orphan's lease has run out."""
        self._on_expired = on_expired
        self._latest: dict[Identity, _Registration] = {}

    def close(self) -> None:
        for identity in [*self._latest]:
            self._forget(identity)

    def is_orphan(self, identity: Identity, row: ServiceRow) -> bool:
        latest = self._latest.get(identity)
        return latest is not None and latest.row is row and latest.expiry is not None

    def update(self, identity: Identity, row: ServiceRow, instance: Instance) -> None:
        """Note a new registration, or a change in a registration or in its node."""
        latest = self._latest.get(identity)
        if latest is not None and latest.row is not row:
            if precedence(row, instance.rank) <= precedence(latest.row, latest.rank):
                return
            latest = None
        if not row.node.has_failed:
            self._forget(identity)
            self._latest[identity] = _Registration(row, instance.rank)
        elif latest is None or _is_address_of(row.node, instance.address):
            self._forget(identity)
        elif latest.expiry is None:
            loop = asyncio.get_running_loop()
            latest.expiry = loop.call_later(instance.lease_s, self._expire, identity)

    def remove(self, identity: Identity, row: ServiceRow) -> None:
        """Note that a registration has left the catalog."""
        if (latest := self._latest.get(identity)) is not None and latest.row is row:
            self._forget(identity)

    def _expire(self, identity: Identity) -> None:
        self._on_expired(self._latest.pop(identity).row)

    def _forget(self, identity: Identity) -> None:
        latest = self._latest.pop(identity, None)
        if latest is not None and latest.expiry is not None:
            latest.expiry.cancel()


def precedence(row: ServiceRow, rank: tuple[int, int]) -> tuple[bool, tuple[int, int]]:
    """Return a sort key for the registrations of one instance. Reads return the greatest."""
    return not row.node.has_failed, rank


def _is_address_of(node: NodeRow, address: str) -> bool:
    """Return whether an instance with this address runs on the node's own host."""
    own = node.body.address, *node.body.tagged_addresses.values(), "::1", "localhost"
    return address.startswith("127.") or canonical_address(address) in map(canonical_address, own)
