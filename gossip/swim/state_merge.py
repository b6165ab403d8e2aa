"""The merge rules: what an alive, suspect or dead claim changes, and what is passed on (8.3-8.6).

    state     claim at incarnation i     condition        becomes
    any       alive                      i > stored       alive
    alive     suspect                    i >= stored      suspect, and a timed suspicion begins
    suspect   suspect, another accuser   i >= stored      suspect, its time shortens
    present   dead                       i >= stored      dead; left, if said by the member itself
    present   alive, at another address  i > stored       a name conflict; from one host, suspect
    dead      alive, by the member       i > stored       alive, once it has answered a ping
    dead      alive, at another address  i > stored       alive there, if it is the same host
    dead      alive, at another address  any              alive there, once the name is free
    gone      suspect, dead              i > stored       unchanged, but the incarnation is stored
    any       any                        i < stored       unchanged, and the claimant is told
    suspect   its time is over           -                dead

How long a suspicion lasts is decided in `suspicion_tracker.py`.
A claim against ourselves is refuted with a higher incarnation instead. Who is probed and where
claims come from is decided in `machine.py`.
"""

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from gossip.swim import drops, versions
from gossip.swim.broadcasts import RumorNo
from gossip.swim.context import U32_MAX, SwimContext
from gossip.swim.corrections import Corrections
from gossip.swim.delegate import Delegate
from gossip.swim.effects import MessageDropped, NameConflict
from gossip.swim.events import Emit, NodeGone, NodeJoined, NodeUpdated
from gossip.swim.history import Reason, Step
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.rejoin_check import RejoinCheck
from gossip.swim.suspicion_tracker import SuspicionTracker
from gossip.swim.table import GONE, MemberEntry
from gossip.swim.tcp_ping import TcpPinger
from gossip.types import Address, Incarnation, MemberName, MemberState
from gossip.wire.codec import encode_message
from gossip.wire.limits import INCARNATION_MARGIN, META_BYTES_MAX, NAME_BYTES_MAX
from gossip.wire.messages import Alive, Dead, PushPullNode, Suspect

MOVED_S: Final = 60.0
"""How long it is remembered that a member was said to be elsewhere: as soon as its name is free at
its former place, it is there."""

NEWS_MAX: Final = 100
"""Members of a state that are looked at in one go: some milliseconds' work, with what comes of it
in the layers above."""

_state_of = attrgetter("state")


class StateMerger:
    """Applies claims to the member table, for ourselves with our own incarnation."""

    def __init__(
        self,
        shared: SwimContext,
        delegate: Delegate,
        *,
        carrier: PacketBuilder,
        dialer: TcpPinger,
        emit: Emit,
        now: float,
    ) -> None:
        self.is_leaving = False
        self._shared, self._config = shared, shared.config.swim
        self._table, self._tombstones, self._rumors = shared.table, shared.tombstones, shared.rumors
        self._admit, self._is_same_host = delegate.admit, delegate.is_same_host
        self._carrier, self._dialer, self._emit = carrier, dialer, emit
        self._moved: dict[MemberName, tuple[Alive, float]] = {}
        """Members that are said to be elsewhere, and when, while their former place counts."""
        self._corrections = Corrections(shared, carrier, now=now)
        self.returns = RejoinCheck(shared, carrier=carrier, emit=emit, accept=self._handle_proven)
        self._away_s = delegate.away_s
        self._suspicions = SuspicionTracker(
            shared, carrier=carrier, dialer=dialer, handler=self, away_s=self._away_s
        )

    def announce(self, meta: bytes, *, now: float) -> RumorNo | None:
        """Claim ourselves alive with `meta`, at the next incarnation if we are known already."""
        known = self._table.get(self._shared.name)
        incarnation = self._shared.local.incarnation
        if known is not None and incarnation < U32_MAX:
            incarnation = Incarnation(incarnation + 1)
        self._shared.local = replace(self._shared.local, incarnation=incarnation, meta=meta)
        if known is None:
            known = self._enter(self._shared.local, now=now)
        return self._accept_alive(known, self._shared.local, now=now)

    def leave(self, *, now: float) -> RumorNo | None:
        """Declare that we leave on purpose; the rumor that says so, None when we had left."""
        self.is_leaving = True
        me = self._shared.local
        return self.handle_dead(Dead(me.incarnation, me.node, me.node), now=now)

    def objections(self, nodes: Iterable[PushPullNode]) -> list[PushPullNode]:
        """The members that `nodes` have as present, and that are dead or left.

        The table has forgotten them. To be added to our state, lest they seem alive again.
        """
        if not len(self._tombstones):
            return []
        present = (self._tombstones.get(node.name) for node in nodes if node.state not in GONE)
        return [entry.as_node() for entry in present if entry is not None]

    def has_same(self, nodes: tuple[PushPullNode, ...]) -> bool:
        """Whether a peer's state equals ours, with everybody alive: there is nothing to merge."""
        return (
            nodes == self._table.nodes()
            and not len(self._rumors)
            and set(map(_state_of, nodes)) <= {MemberState.ALIVE}
        )

    def handle_state(
        self, nodes: Iterator[PushPullNode], *, now: float, source: Address | None = None
    ) -> bool:
        """Apply entries of a push/pull (6.1 step 3); whether there may be more.

        `source` is where its sender listens.
        """
        recall, own_name, rumors = self._table.get, self._shared.name, self._rumors
        news = 0
        for node in nodes:
            entry = recall(node.name)
            if entry is None or not entry.agrees_with(node) or node.name == own_name:
                self._handle_node(node, now=now, source=source)
                news += 1
                if news == NEWS_MAX:
                    return True
            elif rumors.is_about(node.name):
                self._note_known(entry, source)
            # What is left is most of every exchange: both sides know it.
        return False

    def _handle_node(self, node: PushPullNode, *, now: float, source: Address | None) -> None:
        state = MemberState(node.state)
        # Differs from memberlist, which takes no notice of a suspect member that it does not know:
        # of many that are restarted at once, the first one back would miss the others.
        is_new = state is MemberState.SUSPECT and self._recall(node.name) is None
        if state is MemberState.ALIVE or is_new:
            self.handle_alive(
                Alive(node.incarnation, node.name, node.addr, node.port, node.meta, node.vsn),
                now=now,
                source=source,
                # Whom we have asked has answered.
                is_proven=source is not None,
            )
        match state:
            case MemberState.ALIVE:
                return
            case MemberState.LEFT:
                self.handle_dead(Dead(node.incarnation, node.name, node.name), now=now)
            case MemberState.SUSPECT | MemberState.DEAD:
                # Also for dead ones: hearsay starts a suspicion, which they may still refute.
                suspect = Suspect(node.incarnation, node.name, self._shared.name)
                self.handle_suspect(suspect, now=now, is_hearsay=True)

    def handle_alive(
        self,
        alive: Alive,
        *,
        now: float,
        source: Address | None = None,
        is_proven: bool = False,
    ) -> None:
        """Apply an alive claim (8.4); `source` is who told us, None if that was by stream.

        `is_proven`: the member has answered us.
        """
        is_us = alive.node == self._shared.name
        if is_us and self.is_leaving:
            return
        if alive.port == 0:
            alive = replace(alive, port=self._shared.local.port)
        entry = self._recall(alive.node)
        is_elsewhere = entry is not None and (entry.addr, entry.port) != (alive.addr, alive.port)
        is_old = entry is not None and alive.incarnation <= entry.incarnation
        if entry is not None and is_old and not is_elsewhere and not is_us:
            # Whatever the hook says could not change this, so it is not asked about old claims.
            if alive.incarnation < entry.incarnation or entry.is_gone:
                self._corrections.contradict(entry, source, now=now)
            elif entry.state == MemberState.ALIVE:
                self._note_known(entry, source)
            return
        if (reason := self._alive_flaw(alive)) is not None:
            self._emit(MessageDropped(reason, alive.node))
            return
        # Differs from memberlist: we need nobody's leave to be a member ourselves.
        if self._admit is not None and not is_us and (why := self._admit([_as_node(alive)])):
            self._emit(MessageDropped(drops.NOT_ADMITTED, f"{alive.node}: {why}"))
            return
        is_forgotten = entry is not None and self._table.get(alive.node) is None
        if (entry is None or is_forgotten) and len(self._table) >= self._config.members_max:
            self._emit(MessageDropped(drops.MEMBERS_MAX, alive.node))
            return
        has_to_answer = not is_proven and self._has_to_answer(entry, alive, source)
        if has_to_answer and self.returns.ask(alive, now=now):
            return
        if entry is None:
            entry = self._enter(alive, now=now)
        elif is_forgotten:
            # Whoever holds the name now, and wherever, it has been free for long.
            self._tombstones.remove(alive.node)
            self._table.add(entry)
        elif is_elsewhere and not self._may_take_over(entry, alive, now=now):
            self._note_elsewhere(entry, alive, source, now=now)
            return
        if not is_us:
            self._accept_alive(entry, alive, now=now, source=source)
        elif alive.incarnation >= self._shared.local.incarnation and alive != self._shared.local:
            self._refute(alive.incarnation, source, now=now)

    def _has_to_answer(
        self, entry: MemberEntry | None, alive: Alive, source: Address | None
    ) -> bool:
        """Whether a member that was declared dead may have told us this itself.

        Differs from memberlist, for which a member that hears nobody comes and goes.
        """
        return (
            entry is not None
            and entry.state == MemberState.DEAD
            and (entry.addr, entry.port) == (alive.addr, alive.port)
            and source in (None, entry.address)
        )

    def _handle_proven(self, alive: Alive, now: float) -> None:
        self.handle_alive(alive, now=now, is_proven=True)

    def handle_suspect(
        self,
        suspect: Suspect,
        *,
        now: float,
        source: Address | None = None,
        is_hearsay: bool = False,
    ) -> None:
        """Apply an accusation (8.5); `is_hearsay`: read from a push/pull, and spread as our own."""
        entry = self._recall(suspect.node)
        if entry is None:
            return
        if suspect.incarnation < entry.incarnation:
            self._corrections.contradict(entry, source, now=now)
            return
        if len(suspect.from_node.encode(errors="surrogateescape")) > NAME_BYTES_MAX:
            self._emit(MessageDropped(drops.BAD_NAME, "accuser"))
            return
        if suspect.node in self._suspicions:
            if self._suspicions.hear(suspect, now=now):
                self._note(Step.CONFIRMED, suspect, is_hearsay=is_hearsay, now=now)
                self._spread(suspect, suspect.node, known_by=self._members_at(source))
            return
        if entry.is_gone:
            # Differs from memberlist: the incarnation is kept, so that an alive claim older than
            # the accusation cannot revive the member.
            self._table.set_incarnation(entry, suspect.incarnation)
            return
        self._note(Step.SUSPECTED, suspect, is_hearsay=is_hearsay, now=now)
        if suspect.node == self._shared.name:
            self._refute(suspect.incarnation, source, now=now)
            return
        self._spread(suspect, suspect.node, known_by=self._members_at(source))
        self._table.set_incarnation(entry, suspect.incarnation)
        self._table.set_state(entry, MemberState.SUSPECT, now=now)
        self._suspicions.begin(entry, suspect, now=now)

    def handle_silence(self, lasted_s: float, *, now: float) -> None:
        """Give suspects back the time in which no message reached us."""
        self._suspicions.grant(lasted_s, now=now)

    def handle_stall(self, *, now: float) -> None:
        """Our own process did not run: give suspects time again, their refutations may wait."""
        self._suspicions.postpone(until=now + self._config.probe_interval_s)

    def handle_refused(self, address: Address, *, now: float) -> None:
        """Nobody takes datagrams where members are said to listen."""
        for entry in self._table.at(address):
            if not entry.is_gone and entry.name != self._shared.name:
                self._suspicions.investigate(entry, now=now)

    def handle_dead(
        self, dead: Dead, *, now: float, source: Address | None = None
    ) -> RumorNo | None:
        """Apply a declaration of death or departure (8.6); the rumor if it is passed on."""
        entry = self._recall(dead.node)
        if entry is None:
            return None
        if dead.incarnation < entry.incarnation:
            self._corrections.contradict(entry, source, now=now)
            return None
        if len(dead.from_node.encode(errors="surrogateescape")) > NAME_BYTES_MAX:
            self._emit(MessageDropped(drops.BAD_NAME, "accuser"))
            return None
        self._suspicions.end(dead.node)
        if entry.is_gone:
            if dead.incarnation == entry.incarnation and dead.node != self._shared.name:
                self._note_known(entry, source)
            # Differs from memberlist: as for an accusation, a higher incarnation is kept.
            self._table.set_incarnation(entry, dead.incarnation)
            return None
        has_left = dead.from_node == dead.node
        self._note(Step.LEFT if has_left else Step.FAILED, dead, now=now)
        if dead.node == self._shared.name and not self.is_leaving:
            self._refute(dead.incarnation, source, now=now)
            return None
        # The subject of a death has to hear of it, to refute it.
        known_by = self._members_at(source, entry.address if has_left else None)
        rumor = self._spread(dead, dead.node, known_by=known_by)
        self._table.set_incarnation(entry, dead.incarnation)
        self._table.set_state(entry, MemberState.LEFT if has_left else MemberState.DEAD, now=now)
        self._emit(NodeGone(entry.as_node()))
        self._let_move(dead.node, now=now)
        if (reclaim_s := self._config.dead_node_reclaim_s) > 0:
            self._shared.deadlines.call_at(
                now + reclaim_s, lambda now: self._let_move(dead.node, now=now)
            )
        return rumor

    def _let_move(self, name: MemberName, *, now: float) -> None:
        """Look again at what was said last of a member that is gone where it was."""
        moved, at = self._moved.pop(name, (None, now))
        if moved is not None and now - at < MOVED_S:
            self.handle_alive(moved, now=now)

    def _alive_flaw(self, alive: Alive) -> str | None:
        """Why an alive claim is not to be believed by anybody (8.4 step 2, 14.3)."""
        if not alive.node or len(alive.node.encode(errors="surrogateescape")) > NAME_BYTES_MAX:
            return drops.BAD_NAME
        if len(alive.meta) > META_BYTES_MAX:
            return drops.BAD_META
        if len(alive.addr) not in (4, 16):
            return drops.BAD_ADDRESS
        if not versions.is_wellformed(alive.vsn):
            return drops.BAD_VSN
        if not versions.are_compatible(self._shared.local.vsn, alive.vsn):
            # Differs from memberlist: with such a member no state could be merged any more.
            return drops.INCOMPATIBLE_VERSIONS
        if alive.incarnation == 0:
            # Differs from memberlist: an entry that nobody may see is not made.
            return drops.INCARNATION_ZERO
        return None

    def _enter(self, alive: Alive, *, now: float) -> MemberEntry:
        entry = MemberEntry(
            name=alive.node,
            addr=alive.addr,
            port=alive.port,
            meta=alive.meta,
            vsn=alive.vsn,
            incarnation=Incarnation(0),
            state=MemberState.DEAD,
            changed_at=now,
        )
        self._table.add(entry)
        return entry

    def _may_take_over(self, entry: MemberEntry, alive: Alive, *, now: float) -> bool:
        """Whether a claim from another address has a member's name from now on."""
        if entry.state == MemberState.LEFT:
            return True
        # Differs from memberlist, which has the host itself wait too.
        is_later = alive.incarnation > entry.incarnation
        is_expected = entry.is_gone or self._away_s(entry.meta) > 0
        if is_expected and is_later and self._is_same_host(entry.meta, alive.meta):
            return True
        reclaim_s = self._config.dead_node_reclaim_s
        return entry.is_gone and reclaim_s > 0 and now - entry.changed_at >= reclaim_s

    def _note_elsewhere(
        self, entry: MemberEntry, alive: Alive, source: Address | None, *, now: float
    ) -> None:
        """Judge a claim that a member is elsewhere, which does not have its name."""
        is_same = self._is_same_host(entry.meta, alive.meta)
        if is_same and alive.incarnation <= entry.incarnation:
            if entry.state == MemberState.DEAD:
                # Consul's agents begin at 1 again: it refutes this, and then it is back.
                place = Address.from_packed(alive.addr, alive.port)
                suspect = Suspect(entry.incarnation, entry.name, self._shared.name)
                self._corrections.tell(place, suspect, now=now)
            else:
                # It was there before it moved.
                self._corrections.contradict(entry, source, now=now)
            return
        self._emit(NameConflict(alive.node, entry.address, alive))
        if alive.node == self._shared.name:
            return
        self._moved[alive.node] = (alive, now)
        if is_same:
            # It has moved, unless somebody runs a copy of it: then the first one refutes.
            suspect = Suspect(entry.incarnation, entry.name, self._shared.name)
            self.handle_suspect(suspect, now=now, is_hearsay=True)

    def _accept_alive(
        self, entry: MemberEntry, alive: Alive, *, now: float, source: Address | None = None
    ) -> RumorNo | None:
        """Take over a newer claim, or the first one of a name's new holder (8.4 steps 8-11)."""
        self._suspicions.end(alive.node)
        if entry.state != MemberState.ALIVE and entry.incarnation > 0:
            step = Step.RETURNED if entry.is_gone else Step.REFUTED
            self._shared.history.note(
                alive.node, step, by=alive.node, incarnation=alive.incarnation, now=now
            )
        was_gone, old_meta = entry.is_gone, entry.meta
        self._table.take_over(entry, alive)
        if (entry.addr, entry.port) != (alive.addr, alive.port):
            self._table.move(entry, alive.addr, alive.port)
        rumor = self._spread(alive, alive.node, known_by=self._members_at(source, entry.address))
        if entry.state != MemberState.ALIVE:
            self._table.set_state(entry, MemberState.ALIVE, now=now)
        if was_gone:
            self._emit(NodeJoined(entry.as_node()))
            self._dialer.get_acquainted_soon(entry, now=now)
        elif entry.meta != old_meta:
            self._emit(NodeUpdated(entry.as_node()))
        return rumor

    def _note(
        self, step: Step, claim: Suspect | Dead, *, now: float, is_hearsay: bool = False
    ) -> None:
        if step == Step.LEFT:
            reason = Reason.LEAVE
        elif is_hearsay:
            reason = Reason.HEARSAY
        else:
            reason = Reason.REFUSED if claim.refused else Reason.TIMEOUT
        self._shared.history.note(
            claim.node,
            step,
            by=claim.from_node,
            reason=reason,
            incarnation=claim.incarnation,
            now=now,
        )

    def _recall(self, name: MemberName) -> MemberEntry | None:
        """What is known of a member, also of one that the table has forgotten."""
        return self._table.get(name) or self._tombstones.get(name)

    def _refute(self, accused: Incarnation, source: Address | None, *, now: float) -> None:
        """Deny what is claimed of us at incarnation `accused` by a higher one (8.3).

        The accuser is told at once, in case no rumor of ours reaches it.
        """
        own = self._shared.local.incarnation
        if own == U32_MAX or (accused > own and accused > U32_MAX - INCARNATION_MARGIN):
            self._emit(MessageDropped(drops.INCARNATION_LIMIT, str(accused)))
            return
        self._shared.local = replace(
            self._shared.local, incarnation=Incarnation(max(own, accused) + 1)
        )
        me = self._table.get(self._shared.name)
        assert me is not None
        self._table.set_incarnation(me, self._shared.local.incarnation)
        self._shared.awareness.apply(+1)
        self._shared.history.note(
            self._shared.name,
            Step.REFUTED,
            by=self._shared.name,
            incarnation=self._shared.local.incarnation,
            now=now,
        )
        self._spread(self._shared.local, self._shared.name, known_by=())
        self._corrections.tell(source, self._shared.local, now=now)

    def _members_at(self, *addresses: Address | None) -> list[Address]:
        """Those of `addresses` that members have: strangers cannot make us remember theirs."""
        return [at for at in addresses if at is not None and self._table.has_address(at)]

    def _note_known(self, entry: MemberEntry, source: Address | None) -> None:
        """Spare a member the rumor that it has just told us."""
        for member in self._members_at(source):
            self._rumors.note_known(entry.name, member)

    def _spread(
        self, claim: Alive | Suspect | Dead, about: MemberName, *, known_by: Iterable[Address]
    ) -> RumorNo | None:
        body = encode_message(claim)
        if len(body) > self._carrier.rumor_bytes_max:
            self._emit(MessageDropped(drops.RUMOR_TOO_LARGE, about))
            return None
        # That we leave goes before all that we hand on for others: there is only so much time.
        is_urgent = about == self._shared.name and self.is_leaving
        return self._rumors.queue(body, name=about, known_by=known_by, is_urgent=is_urgent)


def _as_node(alive: Alive) -> PushPullNode:
    return PushPullNode(
        alive.node,
        alive.addr,
        alive.port,
        alive.meta,
        alive.incarnation,
        MemberState.ALIVE,
        alive.vsn,
    )
