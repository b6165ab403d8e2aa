"""Finds blocked paths, and decides whether the local member is a dependent.

A member is a dependent while it cannot reach a *required* member that a hub reaches (`__init__.py`
explains the roles). Members that are neither hubs nor dependents are required. Dependents are
required only once they are half of the other non-hub members, so that a few hosts behind a firewall
do not turn all members into dependents.

A member behind a stateful firewall gets responses to its own pings, and so notices nothing. Each
dependent therefore declares which member it cannot reach, and is a *reporter* of that member. A
member with `REPORTERS` reporters becomes a dependent too. It stays required only for its reporters,
so that they notice when the firewall is removed.

A *test* pings one member several times, and ends at the first response. Each of the last pings
follows an ack through a hub, so that packet loss, a pause or a restart does not look like a
firewall. Any sign of a blocked path starts a test.

A *review* tests a random sample of the required members. One runs after a join, when many members
have become dependents, and periodically on a dependent, which gives up that role if all respond.
"""

from collections import deque
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct, field

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.effects import OpenTcpPing
from gossip.swim.events import DependenceChanged, Emit
from gossip.swim.hubs.pings import HubAnswer, HubPinger
from gossip.swim.hubs.topology import INBOUND, REPORTERS, UNSERVED, cause_for
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.table import MemberEntry
from gossip.swim.tcp_ping import TIMEOUT
from gossip.types import Address, MemberState, SeqNo

FIRST_PINGS: Final = 5
"""The pings of a test before it asks the hubs."""
PINGS: Final = 8
PAUSE_SHARE: Final = 0.1
"""The pause between pings, as a fraction of the probe timeout."""
SAMPLE_SIZE: Final = 16
REVIEW_INTERVALS: Final = 5
"""The average number of probe intervals between a dependent's reviews."""
MANY_SHARE: Final = 0.1
"""Once this share of members are dependents, any change of roles schedules a review."""
SETTLE_INTERVALS: Final = 1.2
"""That review waits this many probe intervals, so that the most isolated members act first."""


class _Path(NamedTuple):
    target: MemberEntry
    is_tcp: bool


class _Test(Struct, eq=False):
    path: _Path
    seq_no: SeqNo
    ping_count: int = 0
    stream_ids: list[int] = field(default_factory=list)


class PathTester:
    """Tests one path at a time, and emits `DependenceChanged`."""

    def __init__(
        self, context: SwimContext, packets: PacketBuilder, hub_pinger: HubPinger, emit: Emit
    ) -> None:
        self._context, self._config = context, context.config.swim
        self._topology, self._deadlines = context.topology, context.deadlines
        self._packets, self._hub_pinger, self._emit = packets, hub_pinger, emit
        self._test: _Test | None = None
        self._untested: deque[_Path] = deque()
        self._ping_timer, self._review_timer = Deadline(), Deadline()
        self._blocked: _Path | None = None
        """The path that last failed a test. Reviews begin with it, since a sample may miss it."""
        self._is_in_doubt = False
        """Whether a hub has reached a member that this one has not, and tests are still running."""
        self._has_reviewed = False

    def can_judge(self, target: MemberEntry) -> bool:
        """Return whether a timeout or a refused connection is evidence that `target` has failed."""
        if self._is_in_doubt:
            return self._topology.is_hub_name(target.name)
        return self._topology.may_suspect(target.name)

    def check(self, target: MemberEntry, *, is_tcp: bool = False, now: float) -> None:
        """Test the path to a member that has not responded, unless another test is running."""
        if self._test is None and self._may_become_dependent:
            self._untested.append(_Path(target, is_tcp))
            self._test_next(now)

    def note_reached_by_hub(self, target: MemberEntry, *, now: float) -> None:
        """Test the path to a member that only a hub has reached.

        Until the tests end, the local member accuses no member other than a hub.
        """
        self._topology.direct.pop(target.name, None)
        if self._may_become_dependent and not self._is_in_doubt and self._is_required(target):
            self._is_in_doubt = True
            self._untested.appendleft(_Path(target, is_tcp=False))
            if self._test is None:
                self._test_next(now)

    def note_late_ack(self, target: MemberEntry, source: Address, *, now: float) -> None:
        """Test the path to a probed member if its ack has come through a relay at `source`."""
        topology = self._topology
        if any(hub.address == source for hub in topology.hubs.values()):
            self.note_reached_by_hub(target, now=now)
        elif source != target.address:
            if target.name in topology.hubs and topology.is_dependent and not topology.has_hub:
                self._emit(DependenceChanged(UNSERVED))
            self.check(target, now=now)

    def handle_roles_changed(self, *, now: float) -> None:
        if self._may_become_dependent and self._is_reported(self._context.name):
            self._emit(DependenceChanged(INBOUND))
            self._schedule_review(SETTLE_INTERVALS, now)
        if self._may_become_dependent and self._topology.dependents:
            self._verify_reports(now)
        if self._review_timer.is_armed or self._topology.is_hub or not self._topology.hubs:
            return
        if not self._has_reviewed:
            self._schedule_review(0, now)
        elif len(self._topology.dependents) >= MANY_SHARE * self._context.table.present:
            self._schedule_review(SETTLE_INTERVALS, now)

    def handle_ack(self, seq_no: SeqNo, *, now: float) -> None:
        if self._test is not None and seq_no == self._test.seq_no:
            self._test_next(now)

    def handle_tcp_result(self, stream_id: int, failure: str | None, *, now: float) -> None:
        """End the running test if this TCP ping belongs to it, and has completed its handshake."""
        is_own = self._test is not None and stream_id in self._test.stream_ids
        if is_own and failure in (None, TIMEOUT):
            self._test_next(now)

    @property
    def _may_become_dependent(self) -> bool:
        topology = self._topology
        return bool(topology.hubs) and not (topology.is_hub or topology.is_dependent)

    def _verify_reports(self, now: float) -> None:
        """Test the nearest successors that have a reporter, so that they soon have enough."""
        topology = self._topology
        for entry in self._context.table.successors()[: 2 * REPORTERS]:
            if entry.name not in topology.dependents and topology.reporters(entry.name):
                self.check(entry, is_tcp=self._config.tcp_pings, now=now)

    def _is_required(self, entry: MemberEntry) -> bool:
        topology, name = self._topology, entry.name
        if entry.is_gone or name == self._context.name or topology.is_hub_name(name):
            return False
        cause = topology.causes.get(name)
        if cause == INBOUND or (cause is None and self._is_reported(name)):
            return self._context.name in topology.reporters(name)
        return cause is None or self._are_half_dependents

    def _is_reported(self, name: str) -> bool:
        return len(self._topology.reporters(name)) == REPORTERS

    @property
    def _are_half_dependents(self) -> bool:
        topology = self._topology
        other_dependents = len(topology.dependents) - topology.is_dependent
        return 2 * other_dependents >= self._context.table.others_present - topology.hub_count

    def _schedule_review(self, intervals: float, now: float) -> None:
        at = now + intervals * self._config.probe_interval_s
        self._deadlines.arm(self._review_timer, at, self._review)

    def _review(self, now: float) -> None:
        self._has_reviewed = True
        sample = self._context.table.sample(
            SAMPLE_SIZE, lambda entry: entry.state is MemberState.ALIVE and self._is_required(entry)
        )
        is_tcp = self._blocked is not None and self._blocked.is_tcp
        self._untested = deque(_Path(entry, is_tcp) for entry in sample)
        if self._blocked is not None:
            if not is_tcp and self._config.tcp_pings:
                # A stateful firewall lets UDP in for a while after its host has sent a datagram.
                self._untested.appendleft(_Path(self._blocked.target, is_tcp=True))
            self._untested.appendleft(self._blocked)
        if self._test is None:
            self._test_next(now)

    def _test_next(self, now: float) -> None:
        while self._untested:
            path = self._untested.popleft()
            if self._is_required(path.target):
                self._test = _Test(path, next(self._context.seq_nos))
                self._ping(self._test, now)
                return
        self._end_tests()
        if self._topology.is_dependent:
            if self._is_reported(self._context.name):
                self._declare(INBOUND)
                self._schedule_review(REVIEW_INTERVALS, now)
                return
            self._emit(DependenceChanged(None))
            # The other end of a blocked path may have stopped being a dependent at the same time.
            self._schedule_review(SETTLE_INTERVALS, now)

    def _ping(self, test: _Test, now: float) -> None:
        target, timeout_s = test.path.target, self._config.probe_timeout_s
        ping = self._context.ping(test.seq_no, target.name)
        if test.path.is_tcp:
            test.stream_ids.append(next(self._context.stream_ids))
            self._emit(OpenTcpPing(test.stream_ids[-1], target.address, ping, now + timeout_s / 2))
        else:
            self._packets.send_exactly(target, ping)
        test.ping_count += 1
        again_at = now + PAUSE_SHARE * timeout_s
        self._deadlines.arm(self._ping_timer, again_at, partial(self._handle_silence, test))

    def _handle_silence(self, test: _Test, now: float) -> None:
        if not self._is_required(test.path.target):
            self._test_next(now)
        elif test.ping_count == PINGS:
            self._handle_blocked(test.path, now)
        elif test.ping_count < FIRST_PINGS or self._topology.is_dependent:
            self._ping(test, now)
        else:
            then = partial(self._handle_answer, test)
            self._hub_pinger.ask(test.path.target, now=now, then=then)

    def _handle_answer(self, test: _Test, answer: HubAnswer, now: float) -> None:
        if test is not self._test:
            return
        if answer is HubAnswer.REACHED:
            self._ping(test, now)
        else:
            self._test_next(now)

    def _handle_blocked(self, path: _Path, now: float) -> None:
        self._blocked = path
        self._end_tests()
        self._schedule_review(REVIEW_INTERVALS * self._context.rng.uniform(0.5, 1.5), now)
        # Among many dependents, replacing one unreachable member with another is not worth a rumor.
        cause = self._topology.causes.get(self._context.name)
        if cause in (None, INBOUND, UNSERVED) or not self._are_half_dependents:
            self._declare(cause_for(path.target.name))

    def _declare(self, cause: str) -> None:
        """Declare a cause, unless the present one is `UNSERVED` and is still true."""
        topology = self._topology
        if not (topology.are_hubs_silent and topology.causes.get(self._context.name) == UNSERVED):
            self._emit(DependenceChanged(cause))

    def _end_tests(self) -> None:
        self._test, self._is_in_doubt = None, False
        self._untested.clear()
        self._deadlines.cancel(self._ping_timer)
