"""Dead members that say themselves that they live: they have to answer a ping first.

A host to which packets are dropped may still reach others. With every exchange it hears that it is
dead and denies it, and would be back until it has missed the next pings, for ever. Whoever tells of
somebody else is believed as always: others have heard an answer, or do not ask for one.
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
from gossip.wire.messages import Ack, Alive, Ping

RETURNS_MAX: Final = 1024
"""Members asked at once; more are believed."""


class _Return(Struct, eq=False):
    """A member that was asked."""

    alive: Alive
    """The latest that it has said."""
    seq_no: SeqNo
    deadline: Deadline
    stream_id: int | None = None
    """Of the ping by TCP, where no datagram was answered."""


class RejoinCheck:
    """Asks members. `accept(alive, now)` is told of those that have answered."""

    def __init__(
        self,
        shared: SwimContext,
        *,
        carrier: PacketBuilder,
        emit: Emit,
        accept: Callable[[Alive, float], None],
    ) -> None:
        self._shared, self._carrier, self._emit, self._accept = shared, carrier, emit, accept
        self._asked: dict[MemberName, _Return] = {}
        self._names: dict[SeqNo, MemberName] = {}
        """Who was sent which ping."""

    def ask(self, alive: Alive, *, now: float) -> bool:
        """Have a member show that it hears us; False if it is to be believed as it is."""
        asked = self._asked.get(alive.node)
        if asked is not None:
            if alive.incarnation > asked.alive.incarnation:
                asked.alive = alive
            return True
        if len(self._asked) >= RETURNS_MAX:
            return False
        seq_no = next(self._shared.seq_nos)
        timeout_s = self._shared.config.swim.probe_timeout_s
        name = alive.node
        deadline = self._shared.deadlines.call_at(
            now + timeout_s, lambda now: self._ask_by_stream(name, now)
        )
        self._asked[name] = _Return(alive, seq_no, deadline)
        self._names[seq_no] = name
        self._carrier.send(_address(alive), self._ping(alive, seq_no))
        return True

    def handle_ack(self, seq_no: SeqNo, *, now: float) -> None:
        """An answer to a ping, perhaps to one of ours."""
        name = self._names.pop(seq_no, None)
        if name is not None:
            asked = self._asked.pop(name)
            self._shared.deadlines.cancel(asked.deadline)
            self._accept(asked.alive, now)

    def handle_tcp_ack(self, stream_id: int, ack: Ack, *, now: float) -> None:
        """An answer to a ping by stream, perhaps to one of ours."""
        asked = self._asked.get(self._names.get(ack.seq_no, MemberName("")))
        if asked is not None and asked.stream_id == stream_id:
            self.handle_ack(ack.seq_no, now=now)

    def _ask_by_stream(self, name: MemberName, now: float) -> None:
        asked, config = self._asked[name], self._shared.config.swim
        if not config.tcp_pings or pmax(asked.alive.vsn) < PMAX_TCP_PING:
            self._give_up(name, now)
            return
        asked.stream_id = next(self._shared.stream_ids)
        deadline_at = now + config.probe_timeout_s
        asked.deadline = self._shared.deadlines.call_at(
            deadline_at, lambda now: self._give_up(name, now)
        )
        ping = self._ping(asked.alive, asked.seq_no)
        self._emit(OpenTcpPing(asked.stream_id, _address(asked.alive), ping, deadline_at))

    def _give_up(self, name: MemberName, _now: float) -> None:
        del self._names[self._asked.pop(name).seq_no]
        self._emit(MessageDropped(drops.HEARS_NOTHING, name))

    def _ping(self, alive: Alive, seq_no: SeqNo) -> Ping:
        local = self._shared.local
        return Ping(seq_no, alive.node, local.addr, local.port, local.node)


def _address(alive: Alive) -> Address:
    return Address.from_packed(alive.addr, alive.port)
