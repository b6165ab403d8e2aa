"""Direct announcements of a silent host, and of its refutation."""

import pytest

from gossip.swim.extensions.announcer import BATCH_DATAGRAMS, Announcer
from gossip.wire.messages import Alive, Suspect
from tests.gossip.machines import ME, NON_MEMBER, address, alive, dead, name, sent, suspect
from tests.gossip.swim.bench import STATES, SwimBench, addressed, speaking

ACCUSATION = suspect(name(1), 1, "me")


def announce(bench, announcer=None, number=1):
    bench.put(number, "suspect")
    announcer = announcer or Announcer(bench.context, bench.effects.append, now=bench.now)
    return bench.call(announcer.announce, bench.entry(number), suspect(name(number), 1, "me"))


def test_suspicion_is_announced_once_to_each_other_alive_member():
    bench = SwimBench(6, probes=False)
    bench.receive(alive(6, 2, vsn=speaking(4)))
    for number, state in enumerate(STATES, 2):
        bench.put(number, state)
    assert addressed(Suspect, announce(bench)) == [(address(1), ACCUSATION)]
    packets = sorted((one.to, one.messages, one.crc) for one in sent(bench.run_for(0.1)))
    assert packets == [(address(2), (ACCUSATION,), True), (address(6), (ACCUSATION,), False)]


@pytest.mark.parametrize(
    ("news", "told"),
    [
        ([alive(1, 2)], [2, 3]),
        ([dead(name(1), 1, "x")], []),
        ([alive(1, 2), suspect(name(1), 2, "x")], []),
    ],
    ids=["refuted", "dead", "suspected again"],
)
def test_suspicion_is_repeated_until_it_ends_and_only_a_refutation_is_announced(news, told):
    bench = SwimBench(3, probes=False)
    announce(bench)
    assert bench.delays(Suspect, 0.7, address(1)) == [0.2, 0.4, 0.6]
    for message in news:
        bench.receive(message)
    bench.drop_rumors()
    packets = sorted((one.to, one.messages) for one in sent(bench.run_for(2)))
    assert packets == [(address(number), (alive(1, 2),)) for number in told]


def test_concurrent_announcements_are_complete_and_share_the_batch_limit():
    others = BATCH_DATAGRAMS + 1
    bench = SwimBench(others + 2, probes=False)
    announcer = Announcer(bench.context, bench.effects.append, now=bench.now)
    bench.put(2, "suspect")
    announce(bench, announcer, 1)
    assert len(bench.run_for(0)) == BATCH_DATAGRAMS
    announce(bench, announcer, 2)
    assert bench.run_for(0) == []
    assert len(bench.run_for(0.1)) == 2 * others - BATCH_DATAGRAMS


def told_after(bench, message, source=None):
    """Deliver a message from m1, and return how many members then get an announced refutation."""
    bench.receive(message, source or address(1))
    bench.drop_rumors()
    return len(addressed(Alive, bench.run_for(0.01)))


def test_warned_member_announces_each_refutation_once_and_at_a_limited_rate():
    bench = SwimBench(3, probes=False)
    assert [told_after(bench, suspect(ME, number, ME)) for number in (1, 1, 2, 3)] == [3, 0, 3, 0]


def test_refutation_of_an_ordinary_suspicion_is_announced_only_after_a_warning():
    bench = SwimBench(3, probes=False)
    assert [told_after(bench, suspect(ME, 1, accuser)) for accuser in ("m1", ME)] == [0, 3]


def test_warning_from_a_non_member_or_during_a_leave_is_not_answered():
    bench = SwimBench(3, probes=False)
    assert told_after(bench, suspect(ME, 1, ME), NON_MEMBER) == 0
    bench.call(bench.swim.leave)
    assert told_after(bench, suspect(ME, 1, ME)) == 0
