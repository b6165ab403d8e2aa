"""Tracks recently unresponsive servers, so that requests try them last. No I/O.

If all servers are unresponsive, requests are retried until each server has been unresponsive for
`HOLD_S`. After that, requests fail without being sent.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from svcmesh.cluster.wan.errors import LocalServersError, UnreachableError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc import Address

DOWN_S: Final = 10.0
"""An unresponsive server is tried last for this long."""
FAIL_FAST_S: Final = 5.0
"""Requests fail immediately if every server failed within this time. Pings detect recovery."""
HOLD_S: Final = 3.0
"""Requests fail immediately only after every server has been unresponsive for this long."""


class ServerAddress(NamedTuple):
    """A server's RPC address, and the datacenter to verify its certificate against."""

    address: Address
    datacenter: str
    """Empty for the local datacenter."""

    def __str__(self) -> str:
        return join_host_port(*self.address)


class _Failure(NamedTuple):
    began_at: float
    seen_at: float
    """The time of the latest failure."""


class ServerFailures:
    """Tracks unresponsive servers until they respond or `DOWN_S` has elapsed."""

    def __init__(self) -> None:
        self._lost: dict[ServerAddress, _Failure] = {}

    def __bool__(self) -> bool:
        """Return True if any server is recorded as unresponsive."""
        return bool(self._lost)

    def note(self, server: ServerAddress, *, now: float) -> None:
        """Record that `server` failed to respond."""
        before = self._lost.get(server)
        self._lost[server] = _Failure(now if before is None else before.began_at, now)

    def end(self, server: ServerAddress) -> None:
        """Clear the failure record of a server that has responded."""
        self._lost.pop(server, None)

    def forget(self, *, now: float) -> None:
        """Drop the records of servers whose latest failure is at least `DOWN_S` old."""
        self._lost = {to: loss for to, loss in self._lost.items() if now - loss.seen_at < DOWN_S}

    def in_order(self, targets: Sequence[ServerAddress], *, now: float) -> Sequence[ServerAddress]:
        """Return `targets` with the recently unresponsive servers last.

        Raises:
            UnreachableError: There are no targets, or each has been unresponsive for at least
                `HOLD_S` and last failed within `FAIL_FAST_S`.
            LocalServersError: The same, and the targets are local servers.
        """
        if targets and not self._lost:
            return targets
        lost = self.among(targets, now)
        is_known = all(now - loss.seen_at < FAIL_FAST_S for loss in lost.values())
        if len(lost) == len(targets) and is_known and not self.may_return(targets, now=now):
            raise LocalServersError if targets and not targets[0].datacenter else UnreachableError
        return sorted(targets, key=lambda to: to in lost)

    def may_return(self, targets: Sequence[ServerAddress], *, now: float) -> bool:
        """Return whether all targets are unresponsive, but one of them for less than `HOLD_S`.

        Such a server may only be busy, so a retry is worthwhile.
        """
        lost = self.among(targets, now)
        is_recent = any(now - loss.began_at < HOLD_S for loss in lost.values())
        return is_recent and len(lost) == len(targets)

    def among(self, targets: Sequence[ServerAddress], now: float) -> dict[ServerAddress, _Failure]:
        """Return the failures of those `targets` that were unresponsive within `DOWN_S`."""
        return {
            to: loss
            for to in targets
            if (loss := self._lost.get(to)) is not None and now - loss.seen_at < DOWN_S
        }
