"""The changes that preceded a problem: the `Before` field, and its text in the CLI."""

from cli.commands.problems import problem_lines
from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.store.results import NoLeaderError
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.api.intentions import set_intention
from tests.svcmesh.api.story import LONG_AGO_S, OVERVIEW, Story, summary


async def before(client: Client) -> list[tuple[str, str, str, str]]:
    return summary((await client.get(OVERVIEW)).json["Problems"])


async def test_changes_are_ranked_by_contrast_then_proximity(
    client: Client, agent: FakeAgent
) -> None:
    story = Story(agent)
    story.write(LONG_AGO_S, "config/web/pool", "10")
    story.deploy(200, "a", port=81)
    story.deploy(100, "a", port=81, meta={"version": "2"})
    story.deploy(90, "b", meta={"version": "2"})
    story.put(50, "a", NodeRecord("a", "10.0.0.2", "dc1"))
    story.write(10, "config/web/pool", "20")
    story.fail("a")
    (problem,) = (await client.get(OVERVIEW)).json["Problems"]
    assert summary([problem]) == [
        ("web", "port", "80", "81"),
        ("web", "version", "1", "2"),
        ("a", "address", "10.0.0.1", "10.0.0.2"),
        ("config/web/pool", "changed", "10", "20"),
    ]
    assert [line.margin + line.text for line in problem_lines([problem])][1:4] == [
        "      3 min earlier:  port 80 → 81 on a; b has port 80 and is healthy",
        "      1 min earlier:  version 1 → 2 on a, b",
        "                      and 2 more changes: see `svcmesh changes`",
    ]


async def test_old_unrelated_and_volatile_changes_are_omitted(
    client: Client, agent: FakeAgent
) -> None:
    story = Story(agent)
    for number, ago_s in enumerate((3000, 2000, 1000, 200)):
        story.deploy(ago_s, "a", tags=("replica" if number % 2 else "primary", "x"))
        story.write(ago_s, "web/counter", str(number))
    story.deploy(150, "a", tags=("primary", "x"))
    story.write(310, "web/old", "1")
    story.deploy(5, "b", port=81)
    story.deploy(5, "a", "mail")
    story.write(5, "webshop/pool", "1")
    story.write(5, "refused", "1")
    set_intention(agent, "deny", "mail", "db")
    story.fail("a")
    assert await before(client) == []


async def test_window_includes_the_check_interval(client: Client, agent: FakeAgent) -> None:
    story = Story(agent)
    story.deploy(350, "a", port=81)
    story.fail("a", type="http", interval="1m0s")
    assert await before(client) == [("web", "port", "80", "81")]


async def test_services_and_keys_in_the_output_are_included(
    client: Client, agent: FakeAgent
) -> None:
    story = Story(agent)
    story.deploy(LONG_AGO_S, "b", "db")
    story.deploy(9, "b", "db", port=81)
    story.write(8, "shared/db-host", "x")
    set_intention(agent, "deny", "*", "db")
    story.fail("a", "db.service.consul:80 from shared/db-host: refused")
    assert await before(client) == [
        ("* => db", "action", "", "deny"),
        ("shared/db-host", "created", "", "x"),
        ("db", "port", "80", "81"),
    ]


async def test_replaced_instances_are_compared_with_their_predecessors(
    client: Client, agent: FakeAgent
) -> None:
    story = Story(agent)
    story.put(9, "a", ServiceRecord("web", "web", port=80, meta={"version": "1"}), is_removed=True)
    story.deploy(8, "a", id="web-new", meta={"version": "2"})
    story.fail("a", service_id="web-new")
    assert await before(client) == [("web", "version", "1", "2")]


async def test_catalog_changes_need_no_server(client: Client, agent: FakeAgent) -> None:
    story = Story(agent)
    story.deploy(4, "a", address="10.9.9.9")
    story.fail("a")
    agent.store.failure = NoLeaderError()
    assert await before(client) == [("web", "address", "", "10.9.9.9")]


async def test_unreadable_changes_are_neither_shown_nor_counted() -> None:
    catalog = "node:r:* service:r:web"
    agent = agent_with_acls(Tokens({"keys": f"{catalog} key:r:*", "catalog": catalog}))
    story = Story(agent)
    story.write(5, "web/pool", "1")
    set_intention(agent, "deny", "*", "*")
    story.fail("a")
    async with serving(agent) as client:
        for secret, expected in (("keys", 1), ("catalog", 0), ("keys", 1)):
            (problem,) = (await call_as(client, secret, "GET", OVERVIEW)).json["Problems"]
            assert len(problem["Before"]) == problem["BeforeCount"] == expected
