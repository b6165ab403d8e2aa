"""The first election of the Consul servers after a store rollback."""

from types import SimpleNamespace

import pytest

from svcmesh.migration.cutover import consul_election
from svcmesh.migration.cutover.rollback_records import Voter
from tests.support.virtual import run

DOWN = OSError("connection refused")
JOIN = ["s1:8301", "s2:8301"]


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        ([[DOWN, DOWN], [False, False]], [JOIN, "s1:8300"]),
        ([[DOWN, False], [DOWN, False], [False, False]], [JOIN, JOIN, "s1:8300"]),
        ([[DOWN, False], [True, True]], [JOIN, JOIN]),
        ([[DOWN, False]] * 1000, [JOIN]),
    ],
    ids=["together", "in turn", "elected meanwhile", "one never starts"],
)
def test_each_consul_server_gets_the_members_before_the_election(monkeypatch, polls, expected):
    calls, remaining = [], iter(polls)

    async def leaders():
        return next(remaining)

    async def record(address, *_):
        calls.append(address)

    agent = SimpleNamespace(
        members=lambda: [SimpleNamespace(name=n, address=f"{n}:8301") for n in ("app", "s1", "s2")],
        consul=lambda _: SimpleNamespace(leaders=leaders, close=lambda: None),
        join=record,
        call_rules=lambda: None,
        config=lambda: SimpleNamespace(datacenter="dc1"),
    )
    monkeypatch.setattr(consul_election, "trigger_election", record)
    voters = [Voter(node, node, f"{node}:8300") for node in ("s1", "s2")]
    run(consul_election.assist_election(agent, voters))
    assert calls == expected
