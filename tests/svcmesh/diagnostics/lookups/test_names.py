"""Which lookups are recorded, under which name, and with which result."""

from asyncio import sleep
from urllib.parse import quote

from hypothesis import example, given, settings
from hypothesis import strategies as st

from dnsserver.wire.records import NXDOMAIN, SERVFAIL
from svcmesh.catalog.records import MeshServiceRecord, QueryRecord, RoutingRecord
from svcmesh.catalog.view.view import NO_NODE
from svcmesh.diagnostics.lookups.table import Result
from tests.dnsserver.fakes import wire_name
from tests.svcmesh.diagnostics.lookups.cluster import (
    HOST,
    Cluster,
    deregister,
    in_cluster,
    register,
)

QUERY_ID = "0123abcd-0000-4000-8000-000000000001"


async def counts(cluster: Cluster) -> dict[str, int]:
    await sleep(1)
    return {name: row.count for name, row in (await cluster.rows()).items()}


@in_cluster
async def test_all_spellings_of_a_dns_name_share_a_row(cluster: Cluster) -> None:
    for name in ("db.service", "_db._tcp.service", "_db._tcp", "db.service.dc1"):
        cluster.server.dns(name)
    for name in ("replica.db.service", "_db._replica.service.dc1", "db.connect", "db.service.dc2"):
        cluster.server.dns(name)
    assert await counts(cluster) == {"db": 4, "replica.db": 2, "db.connect": 1, "db.service.dc2": 1}


@in_cluster
async def test_dns_names_that_are_not_services_are_ignored(cluster: Cluster) -> None:
    for name in ("n1.node", "0a000001.addr.dc1", "service", "_tcp.service", "part.query", "ns"):
        cluster.server.dns(name)
    cluster.server.dns("_grpc_config.web.service")
    assert await counts(cluster) == {}


@in_cluster
async def test_name_with_a_misplaced_token_is_not_recorded(cluster):
    for rest in "&token=s", "%3FToken=s", "?tag=v1?token=s", "?dc=dc2?token=s&index=1", "?token=s":
        cluster.server.http(f"/v1/health/service/db{rest}")
    assert await counts(cluster) == {"db": 1}


@in_cluster
async def test_http_lookups_are_recorded_and_other_requests_are_not(cluster: Cluster) -> None:
    for target in (
        "/v1/health/service/DB?passing",
        "/v1/health/service/d%62?index=7&wait=1s&token=secret",
        "http://agent:8500/v1/catalog/service/db?dc=dc1",
        "/v1/health/service/db?tag=replica&index=3",
        "/v1/health/connect/db",
        "/v1/health/service/db?dc=dc2",
        *("/v1/health/service/db?uncounted", "/v1/health/service/db?index=1&uncounted="),
        *("/v1/health/checks/db", "/v1/health/service/", "/v1/query/db/explain", "/v1/kv/db"),
        "/v1/health/service/%zz",
    ):
        cluster.server.http(target)
    assert await counts(cluster) == {"db": 3, "replica.db": 1, "db.connect": 1, "db.service.dc2": 1}


@in_cluster
async def test_result_tells_an_outage_from_an_unknown_name(cluster: Cluster) -> None:
    cluster.server.dns("db.service", NXDOMAIN)
    cluster.server.dns("typo.service", NXDOMAIN)
    cluster.server.dns("legacy.service", SERVFAIL)
    cluster.server.http("/v1/health/service/gone")
    await sleep(1)
    assert {name: row.result for name, row in (await cluster.rows()).items()} == {
        "db": Result.EMPTY, "typo": Result.UNKNOWN, "legacy": Result.ERROR, "gone": Result.UNKNOWN,
    }  # fmt: skip


@in_cluster
async def test_result_is_that_of_the_latest_lookup(cluster: Cluster) -> None:
    for rcode in (0, NXDOMAIN, 0):
        cluster.server.dns("db.service", rcode)
    await sleep(1)
    row = (await cluster.rows())["db"]
    assert (row.result, row.count, row.failed) == (Result.OK, 3, 1)


@in_cluster
async def test_prepared_query_uses_its_current_and_its_recorded_service(cluster: Cluster) -> None:
    cluster.catalog.change(NO_NODE, QueryRecord(id=QUERY_ID, name="Near", claim=1, service="DB"))
    cluster.server.dns("near.query")
    cluster.server.dns(f"{QUERY_ID}.query")
    assert await counts(cluster) == {"near.query": 2}
    assert (await cluster.rows())["near.query"].service == "db"
    assert await cluster.unused() == ["legacy"]
    record = QueryRecord(id=QUERY_ID, name="Near", claim=1, service="legacy")
    cluster.catalog.change(NO_NODE, record)
    assert await cluster.unused() == []


@in_cluster
async def test_routing_policy_uses_its_local_targets_and_failovers(cluster: Cluster) -> None:
    register(cluster.catalog, "far")
    targets = (("replica.db", 1), ("far.service.dc2", 1))
    policy = RoutingRecord(id="shop", service="shop", targets=targets, failover=("legacy",))
    cluster.catalog.change(NO_NODE, policy)
    assert await cluster.unused() == ["db", "far", "legacy"]
    cluster.server.dns("shop.service")
    assert await counts(cluster) == {"shop": 1}
    assert await cluster.unused() == ["far"]
    assert [*await cluster.rows("legacy")] == ["shop"]


@in_cluster
async def test_alias_exists_for_the_callers_that_follow_policies(cluster: Cluster) -> None:
    cluster.catalog.change(NO_NODE, RoutingRecord(id="shop", service="shop", targets=(("db", 1),)))
    register(cluster.catalog, "db", status="critical")
    cluster.server.dns("shop.service", NXDOMAIN, client="10.7.0.1")
    cluster.server.http("/v1/health/service/shop?index=5&routed", client="10.7.0.2")
    cluster.server.http("/v1/health/service/shop", client="10.7.0.3")
    await sleep(1)
    results = [one.row.result for one in (await cluster.statistics()).usage.rows]
    assert results == [Result.EMPTY, Result.OK, Result.UNKNOWN]
    failing = await cluster.client.stats.failing_clients()
    assert {(one.service, one.client) for one in failing} == {
        ("db", "10.7.0.1"),
        ("db", "10.7.0.2"),
    }


@in_cluster
async def test_id_of_an_unnamed_query_is_not_revealed(cluster: Cluster) -> None:
    cluster.catalog.change(NO_NODE, QueryRecord(id=QUERY_ID, name="", claim=1, service="db"))
    cluster.server.http(f"/v1/query/{QUERY_ID}/execute")
    cluster.server.http(f"/v1/query/{QUERY_ID}/execute?dc=dc2")
    assert await counts(cluster) == {"0123abcd.query": 1, "0123abcd.query.dc2": 1}


@in_cluster
async def test_lookup_in_another_datacenter_does_not_use_the_local_service(
    cluster: Cluster,
) -> None:
    cluster.server.dns("db.service.dc2")
    await sleep(1)
    assert await cluster.unused() == ["db", "legacy"]


@in_cluster
async def test_servers_and_sidecars_are_never_unused(cluster: Cluster) -> None:
    sidecar = MeshServiceRecord("p", "db-proxy", kind="connect-proxy", stands_for="db")
    cluster.catalog.change(HOST, sidecar)
    cluster.catalog.change(HOST, MeshServiceRecord("consul", "consul"))
    deregister(cluster.catalog, "legacy")
    assert await cluster.unused() == ["db"]


@in_cluster
async def test_unprintable_and_long_names_are_escaped_and_shortened(cluster: Cluster) -> None:
    cluster.client.dns("a\x1b[2j\xff.service", NXDOMAIN)
    cluster.client.http("/v1/health/service/b%0a%ff%e2%80%ae")
    cluster.client.http(f"/v1/health/service/{'c' * 100_000}")
    await sleep(10)
    assert [*await cluster.rows()] == [r"a\x1b[2j\xff", r"b\n\udcff\u202e", "c" * 255]


@in_cluster
async def test_lookups_wait_for_the_catalog_before_they_are_interpreted(cluster: Cluster) -> None:
    cluster.catalog.is_ready = False
    cluster.server.http("/v1/health/service/db")
    assert await counts(cluster) == {}
    cluster.catalog.is_ready = True
    assert await counts(cluster) == {"db": 1}


@settings(max_examples=25, deadline=None)
@given(st.lists(st.binary(min_size=1, max_size=60), max_size=20))
@example([b"\xff", b"\0", b"_", b"\xed\xa0\x80", b"/", b"${"])
def test_any_name_can_be_recorded_and_reported(labels: list[bytes]) -> None:
    @in_cluster
    async def scenario(cluster: Cluster) -> None:
        template = QueryRecord(
            id=QUERY_ID, name="", claim=1, service="${match(1)}",
            template_type="name_prefix_match", template_regexp="^(.*)$",
        )  # fmt: skip
        cluster.catalog.change(NO_NODE, template)
        for label in labels:
            text, escaped = label.decode("latin-1"), quote(label, safe="")
            for name in (f"{text}.service", f"{text}.query", f"db.service.{text}"):
                cluster.client.dns(name, NXDOMAIN)
            cluster.client.http(f"/v1/query/{escaped}/execute")
            cluster.client.http(f"/v1/health/service/{escaped}?tag={escaped}&dc={escaped}")
        cluster.client.dns("legacy.service")
        await sleep(10)
        assert "legacy" not in await cluster.unused()

    scenario()


@in_cluster
async def test_queries_that_the_dns_cache_counts_are_added_once(cluster: Cluster) -> None:
    repeats: dict[str, int] = {}
    cluster.server.stats.counts.count_dns(wire_name("db.service.consul"), 0, "10.7.0.7", repeats)
    repeats["10.7.0.7"] += 4
    assert await counts(cluster) == {"db": 5}
    assert repeats == {}


@in_cluster
async def test_unknown_port_is_no_failure_of_its_service(cluster: Cluster) -> None:
    cluster.server.dns("db.service.sql.port")
    cluster.server.dns("db.service.typo.port", NXDOMAIN)
    cluster.server.dns("db.service.sql.port.dc2.dc", SERVFAIL)
    assert await counts(cluster) == {
        "db": 1,
        "db.service.typo.port": 1,
        "db.service.sql.port.dc2": 1,
    }
