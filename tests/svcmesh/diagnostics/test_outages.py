"""Which lookups make an outage, and for how long."""

from asyncio import sleep

import pytest
from msgspec.structs import replace

from dnsserver.wire.records import NXDOMAIN
from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.history.departures import Departure
from svcmesh.catalog.records import NODE_MAINTENANCE, CheckRecord, Kind, QueryRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.diagnostics.lookups.counts import Protocol
from svcmesh.diagnostics.lookups.demand import asking_until_utc
from svcmesh.diagnostics.lookups.messages import AskedName
from svcmesh.diagnostics.lookups.table import Result, Row, Snapshot
from svcmesh.diagnostics.problems import Ref, Severity, Subject, format_problem
from svcmesh.diagnostics.service_health import service_health
from tests.svcmesh.api.acl_fakes import rules
from tests.svcmesh.diagnostics.lookups.cluster import HOST, deregister, in_cluster, register
from tests.svcmesh.routing.fakes import set_policy


async def outages(cluster, authorizer=EVERYTHING):
    cluster.catalog.lookups = cluster.server.stats
    problems = await cluster.catalog.findings.problems(ResultFilter(authorizer), age_s_max=0)
    return [format_problem(one) for one in problems if one.severity is Severity.OUTAGE and one.name]


def vanish(agent, name="db"):
    """Deregister a service while its check fails."""
    deregister(agent, name)
    check = CheckRecord("c", "c", "critical", service_id=name)
    agent.changes.note(
        RecordChanged(HOST, Kind.CHECK, "c", None, check),
        RecordChanged(HOST, Kind.SERVICE, name, ServiceRecord(name, name), None),
        is_synced=True,
        now_utc=1.0,
    )


FAULTS = {
    "deregistered": vanish,
    "untagged": lambda agent: register(agent, "db"),
    "misrouted": lambda agent: set_policy(agent.view, "db", "canary.db=1", "db=0"),
    "failing": lambda agent: register(agent, "db", "replica", status="critical"),
    "maintenance": lambda agent: agent.change(HOST, CheckRecord(NODE_MAINTENANCE, "", "critical")),
    "redirected": lambda agent: (vanish(agent), set_policy(agent.view, "db", "legacy=1")),
}


@pytest.mark.parametrize(
    ("fault", "lookup", "expected"),
    [
        ("deregistered", "db.service", "db: is no longer registered"),
        ("deregistered", "replica.db.service", "db: is no longer registered"),
        ("deregistered", "db.connect", "db: is no longer registered"),
        ("deregistered", "/v1/catalog/service/db", "db: is no longer registered"),
        ("deregistered", "far.query", "db: is no longer registered"),
        ("deregistered", "/v1/query/near/execute", "db: is no longer registered"),
        ("deregistered", "/v1/query/far/execute", None),
        ("deregistered", "/v1/health/service/db?uncounted", None),
        ("untagged", "replica.db.service", "for the name replica.db"),
        ("untagged", "/v1/health/service/db?tag=replica", "for the name replica.db"),
        ("misrouted", "db.service", "routing policy db: has no answer"),
        ("misrouted", "/v1/health/service/db?routed", "canary.db has no healthy instance"),
        ("misrouted", "/v1/health/service/db", None),
        ("failing", "replica.db.service", "db: its only instance is down"),
        ("maintenance", "db.service", None),
        ("redirected", "db.service", None),
    ],
)
def test_name_in_use_without_an_answer_is_one_outage(fault, lookup, expected):
    @in_cluster
    async def scenario(cluster):
        for name, nearest_n in ("near", 0), ("far", 1):
            query = QueryRecord(id=name, name=name, claim=1, service="db", nearest_n=nearest_n)
            cluster.catalog.change(ExternalNode(""), query)
        for rcode in 0, NXDOMAIN:
            if rcode:
                FAULTS[fault](cluster.catalog)
            if lookup.startswith("/"):
                cluster.client.http(lookup)
            else:
                cluster.client.dns(lookup, rcode)
            await sleep(11)
        found = await outages(cluster)
        assert len(found) == (expected is not None)
        assert all(expected in text and "1 client since then: n2" in text for text in found)
        assert await outages(cluster, Authorizer(rules("node:r:*"))) == []

    scenario()


@pytest.mark.parametrize(("tag", "cause"), [("blue", Ref(Subject.SERVICE, "db")), ("blu", None)])
def test_failing_service_explains_a_policy_only_if_an_instance_has_the_targets_tag(tag, cause):
    @in_cluster
    async def scenario(cluster):
        set_policy(cluster.catalog.view, "shop", f"{tag}.db=1")
        cluster.client.dns("shop.service")
        await sleep(11)
        register(cluster.catalog, "db", "blue", status="critical")
        cluster.client.dns("shop.service", NXDOMAIN)
        await sleep(11)
        cluster.catalog.lookups = cluster.server.stats
        problems = await cluster.catalog.findings.problems(ResultFilter(EVERYTHING), age_s_max=0)
        assert [one.under for one in problems if one.subject is Subject.ROUTING] == [cause]

    scenario()


@in_cluster
async def test_vanished_service_explains_the_policy_that_targets_it(cluster):
    set_policy(cluster.catalog.view, "shop", "db=1")
    for rcode in 0, NXDOMAIN:
        if rcode:
            vanish(cluster.catalog)
        for name in "db.service", "shop.service":
            cluster.client.dns(name, rcode)
        await sleep(11)
    cluster.catalog.lookups = cluster.server.stats
    problems = await cluster.catalog.findings.problems(ResultFilter(EVERYTHING), age_s_max=0)
    causes = [one.under for one in problems if one.subject is Subject.ROUTING]
    assert causes == [Ref(Subject.SERVICE, "db")]


@in_cluster
async def test_service_that_lost_a_tag_explains_the_policy_that_targets_the_tag(cluster):
    set_policy(cluster.catalog.view, "shop", "primary.db=1")
    primary = ServiceRecord("db-1", "db", tags=("primary",))
    check = CheckRecord("c", "c", "critical", service_id="db-1")
    cluster.catalog.change(HOST, primary)
    for rcode in 0, NXDOMAIN:
        if rcode:
            crash = RecordChanged(HOST, Kind.SERVICE, "db-1", primary, None)
            cluster.catalog.view.apply(crash)
            failure = RecordChanged(HOST, Kind.CHECK, "c", None, check)
            cluster.catalog.changes.note(failure, crash, is_synced=True, now_utc=1.0)
        for name in "primary.db.service", "shop.service":
            cluster.client.dns(name, rcode)
        await sleep(11)
    cluster.catalog.lookups = cluster.server.stats
    problems = await cluster.catalog.findings.problems(ResultFilter(EVERYTHING), age_s_max=0)
    causes = [one.under for one in problems if one.subject is Subject.ROUTING]
    assert causes == [Ref(Subject.SERVICE, "db")]


@in_cluster
async def test_typos_search_domains_and_unused_services_are_no_outage(cluster):
    cluster.client.dns("db.service")
    await sleep(1)
    vanish(cluster.catalog)
    set_policy(cluster.catalog.view, "unused", "db=1")
    cluster.client.dns("legacy.connect", NXDOMAIN)
    for name in "bd.service", "typo.legacy.service", "www.db.service", "db.query", "db.service.x":
        cluster.client.dns(name, NXDOMAIN)
    await sleep(11)
    assert await outages(cluster) == []


@in_cluster
async def test_single_lookups_are_forgotten_before_an_alert_fires(cluster):
    cluster.client.dns("db.service")
    await sleep(200)
    vanish(cluster.catalog)
    for _ in range(2):
        cluster.client.dns("db.service", NXDOMAIN)
        await sleep(35)
        assert await outages(cluster)
        await sleep(13)
        assert await outages(cluster) == []
        await sleep(700)


@pytest.mark.parametrize(("pause_s", "end_s"), [(2, 48), (60, 155), (600, 665)])
def test_outage_lasts_between_the_lookups_of_a_client_and_ends_after_them(pause_s, end_s):
    @in_cluster
    async def scenario(cluster):
        vanish(cluster.catalog)
        for second in range(2 * pause_s + 102):
            if second % pause_s < 2:  # A lookup and its retry.
                cluster.client.dns("db.service", NXDOMAIN)
            await sleep(1)
            if second > pause_s + 32 and not second % 7:
                assert "1 client" in str(await outages(cluster)), second
        await sleep(end_s - 100 % pause_s)
        assert await outages(cluster) == []

    scenario()


def test_row_of_an_agent_that_reports_rarely_counts_for_the_longest_time():
    row = Row("db", "", Protocol.DNS, "db", False, True, Result.UNKNOWN, False, 2, 1, 0, 100)
    assert asking_until_utc(row) == 760


@in_cluster
async def test_agent_remembers_the_names_while_no_server_responds(cluster):
    vanish(cluster.catalog)
    cluster.server.dns("db.service", NXDOMAIN)
    for cluster.is_connected in True, False:
        await sleep(2)
        (asked,) = await cluster.client.stats.asked_names()
        assert (asked.name, asked.service) == ("db", "db")
        assert asked.departure == Departure(1.0, True, seen_utc=1.0)


@in_cluster
async def test_outage_shows_only_what_the_token_can_read_and_the_agent_knows(cluster):
    vanish(cluster.catalog, "Vault")
    set_policy(cluster.catalog.view, "db", "secret=1")
    for name in "vault.service", "db.service":
        cluster.server.dns(name, NXDOMAIN)
    await sleep(2)
    found = await outages(cluster, Authorizer(rules("service:r:Vault service:r:db")))
    assert len(found) == 2
    assert not any("host" in text or "secret" in text for text in found)
    agent, only_db = cluster.catalog, ResultFilter(Authorizer(rules("service:r:db")))
    unanswered = await agent.findings.unanswered()
    assert [
        *await service_health(agent.view, agent.changes, agent.router, unanswered, only_db)
    ] == ["db"]
    cluster.catalog.is_ready = False
    assert await outages(cluster) == []


@pytest.mark.parametrize("lookup", ["{}.query", "/v1/query/{}/execute"])
@pytest.mark.parametrize("name", ["secret", "tag-replica"])
def test_prepared_query_is_judged_by_its_own_criteria(lookup, name):
    @in_cluster
    async def scenario(cluster):
        async def ask(name, rcode):
            if lookup.startswith("/"):
                cluster.client.http(lookup.format(name))
            else:
                cluster.client.dns(lookup.format(name), rcode)
            await sleep(11)

        agent = cluster.catalog
        query = QueryRecord(id="1", name="secret", claim=1, service="db", tags=("replica",))
        template = replace(query, id="2", name="tag-", tags=("${name.suffix}",))
        agent.change(ExternalNode(""), query)
        agent.change(ExternalNode(""), replace(template, template_type="name_prefix_match"))
        set_policy(agent.view, "db", "legacy=1")  # Prepared queries ignore policies.
        await ask("tag-typo", NXDOMAIN)
        await ask(name, 0)
        assert await outages(cluster) == []
        register(agent, "db")
        await ask(name, NXDOMAIN)
        (found,) = await outages(cluster)
        assert "db: has no healthy instance for a prepared query" in found
        unanswered = await agent.findings.unanswered()
        health = await service_health(
            agent.view, agent.changes, agent.router, unanswered, ResultFilter(EVERYTHING)
        )
        assert (health["db"].outages, health["db"].answers) == (("prepared query",), {"db": True})
        register(agent, "db", "replica")
        assert await outages(cluster) == []

    scenario()


@in_cluster
async def test_client_that_asks_longest_decides_and_a_scrape_sees_it_soon(cluster):
    assert await outages(cluster) == []
    vanish(cluster.catalog)
    for node in cluster.client, cluster.client, cluster.server:
        await sleep(60)
        node.dns("db.service", NXDOMAIN)
    await sleep(2)
    (asked,) = await cluster.server.stats.server.asked_names()
    assert asked.left_s > 80
    assert await cluster.catalog.findings.unanswered(age_s_max=1000)


@pytest.mark.parametrize(
    ("reported", "is_own_known", "is_outage"),
    [
        (Departure(200.0, False, seen_utc=400.0), False, False),
        (Departure(200.0, False, seen_utc=250.0), False, True),
        (Departure(0.0, False, seen_utc=250.0), False, True),
        (Departure(0.0, False), False, False),
        (Departure(200.0, False, seen_utc=250.0), True, False),
    ],
)
def test_reported_withdrawal_is_ignored_if_it_was_observed_before_a_registration(
    reported, is_own_known, is_outage
):
    @in_cluster
    async def scenario(cluster):
        async def asked_names():
            return [AskedName("old", "old", 60, reported)]

        agent = cluster.catalog
        entry = Change(300.0, ChangeKind.REGISTERED, "host", "", "old", "old")
        agent.changes.add(entry)
        if is_own_known:
            removal = replace(entry, at_utc=400.0, what=ChangeKind.DEREGISTERED)
            agent.changes.add(replace(removal, has_failed=False, maintenance_utc=100.0))
        agent.lookups = cluster.server.stats
        cluster.server.stats.asked_names = asked_names
        (found,) = await agent.findings.unanswered()
        assert found.is_withdrawn is not is_outage

    scenario()


@pytest.mark.parametrize(
    ("departure", "expected"),
    [
        (Departure(10.0, False, seen_utc=50.0), Departure(40.0, False, seen_utc=80.0)),
        (Departure(0.0, False), Departure(0.0, False)),
    ],
)
def test_clock_correction_shifts_only_the_known_times_of_a_departure(departure, expected):
    row = Row("db", "", Protocol.DNS, "db", False, True, Result.UNKNOWN, False, 2, 1, 0, 100)
    row.departure = departure
    Snapshot(1, 0, [row]).shift(30, now_utc=200)
    assert row.departure == expected
