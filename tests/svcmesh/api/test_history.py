"""`/v1/agent/history`."""

import asyncio
import time

import pytest

from cli.commands.changes import describe_change
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.records import Kind, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.store.results import NoLeaderError, StoreError
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvSet
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import Client, serving, waiting
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.api.intentions import set_intention

HISTORY = "/v1/agent/history"
K = ChangeKind


def fill(agent: FakeAgent) -> None:
    """Log a deployment and a one-minute outage an hour ago, and a much earlier node join."""
    now_utc = time.time()
    agent.changes.began_utc = now_utc - 90_000

    def add(ago_s: float, what: ChangeKind, node: str = "n1", **more: object) -> None:
        agent.changes.add(Change(now_utc - ago_s, what, node, **more))

    add(80_000, K.NODE_JOINED, "n2")
    add(80_000, K.TALLY, "n2", new="1", is_new=False)
    add(3600, K.REDEFINED, service="web", service_id="web", old="1", new="2", text="meta")
    add(3600, K.TALLY, "", service="web", old='{"1":1}', new='{"2":1}', is_new=False)
    web = {"service": "web", "service_id": "web", "check_id": "c", "check": "HTTP"}
    add(3500, K.HEALTH, **web, old="passing", new="critical", text="no disk")
    add(3440, K.HEALTH, **web, old="critical", new="passing")
    add(60, K.AWAY, began_utc=now_utc - 180)


def write(agent: FakeAgent, key: str, *, ago_s: float = 0.0, accessor: str = "ci") -> None:
    state, wall_ms = agent.store.state, int((time.time() - ago_s) * 1000)
    command = encode_command(KvSet(key, b"", 0), wall_ms=wall_ms, accessor=accessor)
    state.apply(state.index + 1, command)


async def test_history_reports_net_difference_and_changes(client: Client, agent: FakeAgent) -> None:
    fill(agent)
    for key in ("config/web", "config/db"):
        write(agent, key)
    answer = (await client.get(f"{HISTORY}?since=2h")).json
    difference = answer["Difference"]
    assert difference["Services"] == [{"Service": "web", "Then": {"1": 1}, "Now": {"2": 1}}]
    (out,) = difference["Out"]
    assert (out["Name"], round(out["Seconds"]), out["IsOut"]) == ("web", 60, False)
    (keys,) = difference["Keys"]
    assert (keys["Folder"], keys["Count"], keys["ChangedBy"]) == ("config/", 2, "ci")
    assert difference["NewNodes"] == []
    assert [(change["About"], change["What"]) for change in answer["Changes"]] == [
        ("keys", "created"), ("agent", "agent away"), ("health", "health"),
        ("versions", "redefined"),
    ]  # fmt: skip
    (away,) = answer["Away"]
    assert away["From"] < away["To"]
    older = (await client.get(f"{HISTORY}?since=1d&until=3h")).json
    assert (older["Difference"]["NewNodes"], older["Difference"]["Services"]) == (["n2"], [])
    assert (older["ChangeCount"], older["Away"]) == (1, [])


async def test_downtime_is_counted_from_the_start_of_the_change_log(
    client: Client, agent: FakeAgent
) -> None:
    now_utc = agent.changes.began_utc = time.time()
    check = {"service": "web", "service_id": "web", "check_id": "c"}
    agent.changes.add(Change(now_utc, K.HEALTH, "n1", **check, old="critical", new="passing"))
    assert (await client.get(f"{HISTORY}?since=1h")).json["Difference"]["Out"] == []


async def test_history_can_be_filtered_by_subject_and_limited(
    client: Client, agent: FakeAgent
) -> None:
    fill(agent)
    since = format_rfc3339(time.time() - 7200)
    answer = (await client.get(f"{HISTORY}?since={since}&about=health,agent&limit=1")).json
    assert [change["About"] for change in answer["Changes"]] == ["agent"]
    assert answer["ChangeCount"] == 2


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("since=x", 'Invalid since: "x" is not a duration (such as 24h or 7d) or a timestamp'),
        ("since=xd", 'Invalid since: "xd" is not a duration (such as 24h or 7d) or a timestamp'),
        ("since=1h&until=2h", "Invalid since: must be earlier than until"),
        ("limit=0", "Invalid limit: expected a number from 1 to 2000"),
        ("about=x", 'Invalid about: "x" is not one of '
                    "health, versions, registrations, routing, queries, nodes, agent, keys, "
                    "intentions"),
    ],
)  # fmt: skip
async def test_invalid_parameters_are_rejected(client: Client, query: str, problem: str) -> None:
    answer = await client.get(f"{HISTORY}?{query}")
    assert (answer.status, answer.text) == (400, problem)


@pytest.mark.parametrize(
    ("failure", "missing"),
    [
        (NoLeaderError(), "keys and intentions: no server is reachable"),
        (StoreError("unknown query 'kv.news'"), "keys and intentions: unknown query 'kv.news'"),
    ],
)
async def test_history_without_servers_has_only_catalog_changes(
    client: Client, agent: FakeAgent, failure: Exception, missing: str
) -> None:
    fill(agent)
    agent.store.failure = failure
    answer = (await client.get(HISTORY)).json
    assert (answer["Missing"], answer["Difference"]["Keys"]) == (missing, [])
    assert answer["ChangeCount"] == 4


async def test_blocking_query_wakes_on_a_change(client: Client, agent: FakeAgent) -> None:
    fill(agent)
    index = (await client.get(HISTORY)).index
    task = asyncio.create_task(client.get(f"{HISTORY}?index={index}&wait=60s"))
    done, _ = await asyncio.wait([task], timeout=0.05)
    assert not done
    agent.changes.add(Change(time.time(), K.NODE_LEFT, "n2"))
    answer = await task
    assert answer.index > index
    assert answer.json["Changes"][0]["What"] == "node left"


async def test_blocking_query_wakes_on_key_change_and_server_recovery(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("svcmesh.api.history.POLL_INTERVAL_S", 0.01)
    fill(agent)
    write(agent, "a")
    task = await waiting(client, HISTORY)
    write(agent, "b")
    (line, *_) = (await task).json["Changes"]
    assert (line["About"], line["Count"]) == ("keys", 2)
    agent.store.failure = NoLeaderError()
    task = await waiting(client, HISTORY)
    agent.store.failure = None
    assert (await task).json["Missing"] == ""


async def test_history_is_filtered_by_acls() -> None:
    given = {"all": "node:r:* service:r:* key:r:*", "key": "key:r:a/*", "web": "service:r:web"}
    agent = agent_with_acls(Tokens(given))
    async with serving(agent) as client:
        fill(agent)
        for key in ("a/1", "secret/1"):
            write(agent, key)
        for secret, keys, services, lines in (("all", 2, 1, 6), ("key", 1, 0, 1), ("web", 0, 0, 0)):
            answer = (await call_as(client, secret, "GET", f"{HISTORY}?since=1d")).json
            difference = answer["Difference"]
            found = sum(group["Count"] for group in difference["Keys"]), len(difference["Services"])
            assert (*found, answer["ChangeCount"]) == (keys, services, lines), secret
            assert len(difference["NewNodes"]) == (secret == "all")


async def test_blocking_query_ignores_unreadable_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.api.history.POLL_INTERVAL_S", 0.01)
    agent = agent_with_acls(Tokens({"mine": "node:r:n1 service:r:web key:r:a/*"}))

    def db(status: str) -> Change:
        check = {"service": "db", "service_id": "db", "check_id": "c"}
        return Change(time.time(), K.HEALTH, "n1", **check, new=status)

    async with serving(agent) as client:
        fill(agent)
        write(agent, "a/1")
        index = (await call_as(client, "mine", "GET", HISTORY)).index
        # Make unreadable changes both before the query and while it blocks.
        write(agent, "secret/1")
        agent.changes.add(db("critical"))
        path = f"{HISTORY}?index={index}&wait=60s"
        task = asyncio.create_task(call_as(client, "mine", "GET", path))
        for number in range(5):
            done, _ = await asyncio.wait([task], timeout=0.05)
            assert not done
            write(agent, f"secret/{number}")
            agent.changes.add(db("passing"))
        write(agent, "a/2")
        (line, *_) = (await task).json["Changes"]
        assert (line["About"], line["Count"]) == ("keys", 2)


async def test_intention_changes_have_both_actions_and_survive_a_snapshot(
    client: Client, agent: FakeAgent
) -> None:
    for action in ("allow", "allow", "deny", ""):
        set_intention(agent, action)
    state = agent.store.state
    snapshot = list(state.freeze())
    set_intention(agent, "allow")
    state.restore(state.load(snapshot))
    lines = (await client.get(f"{HISTORY}?about=intentions")).json["Changes"]
    assert [describe_change(line) for line in lines] == [
        f'intention web => db: {change} ("audit")'
        for change in ("deny → none", "allow → deny", "none → allow")
    ]
    assert {line["ChangedBy"] for line in lines} == {"ci"}


async def test_blocking_query_wakes_on_an_intention(client: Client, agent: FakeAgent) -> None:
    write(agent, "config/web")
    index = (await client.get(HISTORY)).index
    task = asyncio.create_task(client.get(f"{HISTORY}?index={index}&wait=60s"))
    done, _ = await asyncio.wait([task], timeout=0.05)
    assert not done
    set_intention(agent, "deny")
    assert (await task).json["Changes"][0]["To"] == "deny"


async def test_intention_changes_are_filtered_by_acls() -> None:
    agent = agent_with_acls(Tokens({"web": "service:r:web"}))
    set_intention(agent, "deny")
    set_intention(agent, "deny", "billing", "ledger")
    async with serving(agent) as client:
        lines = (await call_as(client, "web", "GET", HISTORY)).json["Changes"]
    assert [line["Source"] for line in lines] == ["web"]


async def test_single_key_has_its_last_old_and_new_value(client: Client, agent: FakeAgent) -> None:
    state, wall_ms = agent.store.state, int(time.time() * 1000) - 10
    for index, value in enumerate((b"5s", b"8s"), 1):
        body = ["config/timeout", value, 0]
        state.apply(index, encode_command(KvSet(*body), wall_ms=wall_ms, accessor=""))
    (line,) = (await client.get(HISTORY)).json["Changes"]
    assert describe_change(line) == "config/timeout changed (value 5s → 8s)"


async def test_redefinitions_have_old_and_new_values(client: Client, agent: FakeAgent) -> None:
    owner = ExternalNode("n9")
    old = ServiceRecord("cart", "cart", port=8111, meta={"version": "2.3.0"})
    new = ServiceRecord("cart", "cart", port=8011, meta={"version": "2.3.1"})
    change = RecordChanged(owner, Kind.SERVICE, "cart", old, new)
    agent.changes.note(change, is_synced=True, now_utc=time.time() - 1)
    (line,) = (await client.get(f"{HISTORY}?about=versions")).json["Changes"]
    assert describe_change(line) == "cart 2.3.0 → 2.3.1 on n9 (port 8111 → 8011)"


async def test_period_of_very_many_days_starts_at_the_epoch(client: Client) -> None:
    answer = await client.get("/v1/agent/history?since=999999d")
    assert (answer.status, answer.json["Since"]) == (200, "1970-01-01T00:00:00.000Z")


async def test_new_key_is_not_listed_as_created_at_a_later_change(client, agent):
    write(agent, "lock", ago_s=60)
    state = agent.store.state
    wall_ms = int(time.time() * 1000) - 10
    # Like the release of a lock, this leaves the value as it is.
    command = encode_command(KvSet("lock", b"", 1), wall_ms=wall_ms, accessor="ci")
    state.apply(state.index + 1, command)
    answer = (await client.get(HISTORY)).json
    assert [one["What"] for one in answer["Difference"]["Keys"]] == ["created"]
    assert [one["What"] for one in answer["Changes"]] == ["changed"]


@pytest.mark.parametrize(("last", "is_listed"), [("exit status 1", False), ("exit status 2", True)])
async def test_instances_that_fail_together_keep_their_nodes_and_outputs(
    client, agent, last, is_listed
):
    failures = [("a", "n2", "exit status 1"), ("b", "n3", "exit status 1"), ("c", "n1", last)]
    for id_, node, text in failures:
        check = {"service": "web", "service_id": id_, "check_id": "c", "text": text}
        agent.changes.add(
            Change(time.time() - 1, K.HEALTH, node, **check, old="passing", new="critical")
        )
    (line,) = (await client.get(HISTORY)).json["Changes"]
    example = ", such as" if is_listed else ""
    assert (
        describe_change(line) == f"web (a, b, c) on n2, n3, n1 passing → critical{example}: {last}"
    )
    assert [tuple(one.values()) for one in line["Outputs"]] == (failures if is_listed else [])
