"""TCP pings outside probe rounds."""

import pytest

from gossip.swim import drops
from gossip.swim.effects import OpenTcpPing
from gossip.swim.tcp_ping import DIALS_MAX, REACHABILITY_CHECKS_PER_S, REFUSED, TcpPinger
from gossip.wire.messages import Ack
from tests.gossip.machines import address, alive, dead, drop_reasons, name, of_type
from tests.gossip.swim.bench import ELSEWHERE, SwimBench, speaking


class Pinger:
    """A `TcpPinger` with the peers m1 and m2. Only m1 has been reached by TCP."""

    def __init__(self, **settings):
        self.bench = bench = SwimBench(2, probes=False, **settings)
        bench.entry(2).tcp_reached = False
        self.pinger, self.results = TcpPinger(bench.context, bench.effects.append), []

    def dial(self, number=1):
        def then(is_refused, _now):
            self.results.append(is_refused)

        return self.bench.call(self.pinger.dial, self.bench.entry(number), then=then)

    def fail(self, dial, reason=REFUSED):
        self.bench.call(self.pinger.handle_failure, dial.stream_id, reason)

    def ack(self, dial, seq_no=None):
        self.bench.call(self.pinger.handle_ack, dial.stream_id, Ack(seq_no or dial.ping.seq_no))


@pytest.mark.parametrize(
    ("tcp_pings", "pmax", "is_sent"), [(True, 3, True), (True, 2, False), (False, 3, False)]
)
def test_disabled_or_unsupported_ping_ends_immediately_and_is_not_reported_as_refused(
    tcp_pings, pmax, is_sent
):
    tcp = Pinger(tcp_pings=tcp_pings)
    tcp.bench.entry(1).vsn = speaking(pmax)
    assert (len(tcp.dial()), tcp.results) == ((1, []) if is_sent else (0, [False]))


@pytest.mark.parametrize("end", [Pinger.ack, Pinger.fail])
def test_pings_above_the_limit_are_skipped_until_one_ends(end):
    tcp = Pinger()
    dials = of_type(OpenTcpPing, [effect for _ in range(DIALS_MAX) for effect in tcp.dial()])
    assert (len(dials), tcp.results) == (DIALS_MAX, [])
    skipped = tcp.dial()
    assert (len(skipped), drop_reasons(skipped), tcp.results) == (1, [drops.DIALS_MAX], [False])
    for _ in range(2):
        end(tcp, dials[0])
    assert tcp.results == [False, end is Pinger.fail]
    assert of_type(OpenTcpPing, tcp.dial())


CHANGES = {
    "none": lambda bench: None,
    "suspect": lambda bench: bench.put(1, "suspect"),
    "dead": lambda bench: bench.put(1, "dead"),
    "reaped": lambda bench: bench.put(1, "reaped"),
    "refuted": lambda bench: bench.receive(alive(1, 2)),
    "moved": lambda bench: bench.table.move(bench.entry(1), ELSEWHERE.packed, ELSEWHERE.port),
}


@pytest.mark.parametrize("change", CHANGES)
def test_refused_connection_counts_only_for_the_live_member_that_was_dialed(change):
    tcp = Pinger()
    entry, (dial,) = tcp.bench.entry(1), tcp.dial()
    CHANGES[change](tcp.bench)
    entry.tcp_reached = True
    tcp.fail(dial)
    assert tcp.results == [change in ("none", "suspect")]


@pytest.mark.parametrize("fault", [None, "wrong number", "moved"])
def test_member_is_reachable_only_after_the_right_ack_from_its_current_address(fault):
    tcp = Pinger()
    entry, (dial,) = tcp.bench.entry(2), tcp.dial(2)
    if fault == "moved":
        tcp.bench.table.move(entry, ELSEWHERE.packed, ELSEWHERE.port)
    tcp.ack(dial, 999 if fault == "wrong number" else None)
    assert entry.tcp_reached is (fault is None)


@pytest.mark.parametrize("crash_evidence", [False, True])
def test_only_new_live_peers_are_checked_for_reachability(crash_evidence):
    bench = SwimBench(1, probes=False, crash_evidence=crash_evidence)
    bench.put(1, "left")
    for message in alive(1, 2), alive(2), alive(3), dead(name(3), 1, "x"):
        bench.receive(message)
    dials = of_type(OpenTcpPing, bench.run_for(len(bench.table) / REACHABILITY_CHECKS_PER_S))
    assert [dial.to for dial in dials] == [address(2)] * crash_evidence
