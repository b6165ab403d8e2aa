"""Messages about one of two hosts with the same name do not affect the other."""

import pytest

from gossip.types import MemberState
from gossip.wire.messages import Dead
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import ME, MY_ADDRESS, address, alive, dead, name, node, ping
from tests.gossip.swim.bench import ELSEWHERE, SwimBench, addressed


def own_entry(at=ELSEWHERE, state=MemberState.ALIVE, **tags):
    return node(1, state=state)._replace(name=ME, addr=at.packed, meta=encode_tags(tags))


EVIDENCE = {
    "ping": lambda bench: bench.receive(ping(1), address(1)),
    "tcp-ping": lambda bench: bench.swim.handle_tcp_ping(ping(1)),
    "own-ping": lambda bench: bench.receive(ping(1)._replace(source_node=ME)),
    "listed-here": lambda bench: bench.fetch_state(address(1), own_entry(MY_ADDRESS)),
    "own-request": lambda bench: bench.receive_state(own_entry(MY_ADDRESS), join=True),
    "own-reply": lambda bench: bench.fetch_state(MY_ADDRESS, own_entry(MY_ADDRESS)),
    "listed-elsewhere": lambda bench: bench.fetch_state(address(1), own_entry()),
    "namesake-replies": lambda bench: bench.fetch_state(ELSEWHERE, own_entry()),
    "namesake-joins": lambda bench: bench.receive_state(own_entry(), join=True),
    "holder-left": lambda bench: bench.fetch_state(address(1), own_entry(state=MemberState.LEFT)),
    "moved": lambda bench: bench.fetch_state(address(1), own_entry(id="a", away="9")),
    "holder-restarts": lambda bench: bench.fetch_state(address(1), own_entry(id="b", away="9")),
    "original-runs": lambda bench: bench.fetch_state(address(1), own_entry(id="a")),
}


@pytest.mark.parametrize(
    ("history", "is_broadcast"),
    [
        ("namesake-replies", False),
        ("holder-restarts", False),
        ("original-runs", False),
        ("ping listed-elsewhere", False),
        ("listed-elsewhere own-ping", False),
        ("listed-elsewhere own-request", False),
        ("listed-elsewhere own-reply", False),
        ("own-request own-reply namesake-replies", False),
        ("listed-elsewhere ping", True),
        ("listed-elsewhere tcp-ping", True),
        ("listed-elsewhere listed-here", True),
        ("ping namesake-joins namesake-replies", True),
        ("holder-left", True),
        ("moved", True),
    ],
)
def test_only_the_holder_of_a_name_broadcasts_its_leave(history, is_broadcast):
    bench = SwimBench(3, probes=False, tags={"id": "a"})
    for step in history.split():
        EVIDENCE[step](bench)
    bench.call(bench.swim.leave)
    assert bool(addressed(Dead, bench.run_for(1))) is is_broadcast


def test_leave_is_canceled_if_a_join_in_progress_reveals_the_holder():
    bench = SwimBench(0, probes=False)
    bench.call(bench.swim.leave)
    bench.fetch_state(address(1), node(1), own_entry())
    assert not addressed(Dead, bench.run_for(1))


@pytest.mark.parametrize(
    ("claimed", "left", "sender", "state"),
    [(9, 9, 2, "alive"), (9, 9, 1, "left"), (9, 2, 2, "left"), (1, 1, 2, "left")],
)
def test_leave_with_the_incarnation_of_a_claimant_is_ignored(claimed, left, sender, state):
    bench = SwimBench(3, probes=False)
    bench.receive(alive(1, claimed, at=ELSEWHERE))
    bench.receive(dead(name(1), left, name(1)), address(sender))
    assert bench.state(1) == state


@pytest.mark.parametrize("state", [MemberState.SUSPECT, MemberState.DEAD, MemberState.LEFT])
def test_push_pull_entry_with_another_address_does_not_affect_the_holder(state):
    bench = SwimBench(3, probes=False)
    bench.receive_state(node(1, 9, state)._replace(addr=ELSEWHERE.packed))
    assert bench.state(1) == "alive"


def test_stopped_claimant_does_not_get_the_name():
    bench = SwimBench(3, probes=False)
    bench.receive(alive(1, 9, at=ELSEWHERE))
    bench.silent.add(ELSEWHERE)
    bench.put(1, "left")
    bench.run_for(3)
    assert (bench.state(1), bench.entry(1).address) == ("left", address(1))


@pytest.mark.parametrize(("incarnation", "is_sent"), [(1, False), (9, True)])
def test_member_gets_a_leave_that_it_may_not_have_sent(incarnation, is_sent):
    bench = SwimBench(3, probes=False)
    bench.receive(dead(name(1), incarnation, name(1)))
    assert bool(addressed(Dead, bench.receive(ping(1), address(1)))) is is_sent
