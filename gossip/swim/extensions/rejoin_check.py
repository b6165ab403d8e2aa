"""Requires a dead member that announces itself as alive to ack a ping first.

A host whose inbound packets are dropped may still reach other members. It learns from each
push/pull that it was declared dead, refutes, and fails the next probes, so it would flap forever.
Alive messages relayed by a third member are accepted as usual: that member has either received an
ack or does not implement this check.

A host that has waited for another member's name is checked too, because it may have stopped since.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from gossip.swim import drops
from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.effects import MessageDropped, OpenTcpPing
from gossip.swim.events import Emit
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.versions import PMAX_TCP_PING, pmax
from gossip.types import Address, MemberName, SeqNo
from gossip.wire.messages import Ack, Alive

PENDING_CHECKS_MAX: Final = 1024
"""Maximum concurrent rejoin checks. Further members are accepted without a check."""
TCP_PINGS_MAX: Final = 64
"""Maximum concurrent TCP pings. Further checks wait for their turn, or for a late UDP ack.

When a whole zone returns, acks are late because the local member is busy. Opening a connection for
each check would then stall it.
"""


class _PendingCheck(Struct, eq=False):
    """A rejoining member whose ack is awaited."""

    alive: Alive
    """The member's most recent alive message."""
    seq_no: SeqNo
    deadline: Deadline
    stream_id: int | None = None
    """The stream of the TCP ping that is sent if the UDP ping times out."""


class RejoinCheck:
    """Pings dead members that claim to be alive, and calls `accept(alive, now)` on an ack."""

    def __init__(
        self,
        context: SwimContext,
        *,
        packets: PacketBuilder,
        emit: Emit,
        accept: Callable[[Alive, float], None],
    ) -> None:
        self._context, self._packets, self._emit, self._accept = context, packets, emit, accept
        self._pending: dict[MemberName, _PendingCheck] = {}
        self._names: dict[SeqNo, MemberName] = {}
        """The member to which each pending ping was sent."""
        self._dialing: set[MemberName] = set()
        """The members whose pending check has started its TCP ping."""

    def start(self, alive: Alive, *, now: float) -> bool:
        """Start or update a member's check. Return False if too many checks are pending."""
        check = self._pending.get(alive.node)
        if check is not None:
            is_pinged = _address(alive) == _address(check.alive)
            if is_pinged and alive.incarnation > check.alive.incarnation:
                check.alive = alive
            return True
        if len(self._pending) >= PENDING_CHECKS_MAX:
            return False
        seq_no = next(self._context.seq_nos)
        timeout_s = self._context.config.swim.probe_timeout_s
        name = alive.node
        deadline = self._context.deadlines.call_at(
            now + timeout_s, lambda now: self._ping_by_tcp(name, now)
        )
        self._pending[name] = _PendingCheck(alive, seq_no, deadline)
        self._names[seq_no] = name
        self._packets.send(_address(alive), self._context.ping(seq_no, name))
        return True

    def handle_ack(self, seq_no: SeqNo, *, now: float) -> None:
        """Accept the rejoining member if `seq_no` belongs to a pending check."""
        name = self._names.pop(seq_no, None)
        if name is not None:
            check = self._pending.pop(name)
            self._dialing.discard(name)
            self._context.deadlines.cancel(check.deadline)
            self._accept(check.alive, now)

    def handle_tcp_ack(self, stream_id: int, ack: Ack, *, now: float) -> None:
        """Accept the rejoining member if the TCP ack belongs to a pending check."""
        check = self._pending.get(self._names.get(ack.seq_no, MemberName("")))
        if check is not None and check.stream_id == stream_id:
            self.handle_ack(ack.seq_no, now=now)

    def _ping_by_tcp(self, name: MemberName, now: float) -> None:
        check, config = self._pending[name], self._context.config.swim
        if not config.tcp_pings or pmax(check.alive.vsn) < PMAX_TCP_PING:
            self._give_up(name, now)
            return
        deadline_at = now + config.probe_timeout_s
        if len(self._dialing) >= TCP_PINGS_MAX:
            check.deadline = self._context.deadlines.call_at(
                deadline_at, lambda now: self._ping_by_tcp(name, now)
            )
            return
        self._dialing.add(name)
        check.stream_id = next(self._context.stream_ids)
        check.deadline = self._context.deadlines.call_at(
            deadline_at, lambda now: self._give_up(name, now)
        )
        ping = self._context.ping(check.seq_no, name)
        self._emit(OpenTcpPing(check.stream_id, _address(check.alive), ping, deadline_at))

    def _give_up(self, name: MemberName, _now: float) -> None:
        del self._names[self._pending.pop(name).seq_no]
        self._dialing.discard(name)
        self._emit(MessageDropped(drops.REJOIN_PING_FAILED, name))


def _address(alive: Alive) -> Address:
    return Address.from_packed(alive.addr, alive.port)
