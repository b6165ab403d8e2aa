"""Which servers have not answered lately, and what that means for who wants to ask them. No I/O.

A server that says nothing for a moment is not gone: while nobody else can be asked, it is tried
again for `HOLD_S`. Only then is a request refused without being sent.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc import Address

DOWN_S: Final = 10.0
"""Who did not answer is asked last for so long."""
FAIL_FAST_S: Final = 5.0
"""If nobody has answered within this time, nobody is asked: pings notice who is back."""
HOLD_S: Final = 3.0
"""But not before the last one has been silent for so long."""


class ServerAddress(NamedTuple):
    """A server, and what to check its certificate for."""

    address: Address
    datacenter: str
    """Empty: ours."""

    def __str__(self) -> str:
        """Its address."""
        return join_host_port(*self.address)


class _Loss(NamedTuple):
    began_at: float
    seen_at: float
    """When it did not answer last."""


class ServerFailures:
    """Servers that did not answer, until they do or `DOWN_S` is over."""

    def __init__(self) -> None:
        self._lost: dict[ServerAddress, _Loss] = {}

    def __bool__(self) -> bool:
        """Whether there are any."""
        return bool(self._lost)

    def note(self, server: ServerAddress, *, now: float) -> None:
        """It did not answer."""
        before = self._lost.get(server)
        self._lost[server] = _Loss(now if before is None else before.began_at, now)

    def end(self, server: ServerAddress) -> None:
        """It has answered."""
        self._lost.pop(server, None)

    def forget(self, *, now: float) -> None:
        """Give those another chance that nobody has asked for long."""
        self._lost = {to: loss for to, loss in self._lost.items() if now - loss.seen_at < DOWN_S}

    def in_order(self, targets: Sequence[ServerAddress], *, now: float) -> Sequence[ServerAddress]:
        """Those that answered last before those that did not.

        Raises:
            UnreachableError: Nobody has answered for a while.
        """
        lost = self._among(targets, now)
        is_known = all(now - loss.seen_at < FAIL_FAST_S for loss in lost.values())
        if len(lost) == len(targets) and is_known and not self.may_return(targets, now=now):
            raise UnreachableError
        return sorted(targets, key=lambda to: to in lost)

    def may_return(self, targets: Sequence[ServerAddress], *, now: float) -> bool:
        """Whether all of them are lost, and one only just now."""
        lost = self._among(targets, now)
        is_recent = any(now - loss.began_at < HOLD_S for loss in lost.values())
        return is_recent and len(lost) == len(targets)

    def _among(self, targets: Sequence[ServerAddress], now: float) -> dict[ServerAddress, _Loss]:
        return {
            to: loss
            for to in targets
            if (loss := self._lost.get(to)) is not None and now - loss.seen_at < DOWN_S
        }
