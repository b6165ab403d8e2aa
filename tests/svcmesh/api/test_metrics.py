"""`/v1/agent/metrics` and `/v1/agent/host`."""

import asyncio
from datetime import UTC, datetime, timedelta
from time import perf_counter
from types import SimpleNamespace
from typing import Any, cast

from prometheus_client.parser import text_string_to_metric_families

from gossip import WatchedEventLoop
from gossip.serf.events import MemberStatus
from svcmesh.api.extensions import Upstream
from svcmesh.api.metrics import gauges
from svcmesh.catalog.view.topics import NODES
from svcmesh.diagnostics.detectors.agent import AgentFacts
from svcmesh.diagnostics.findings import Facts
from svcmesh.net.rpc import Callers
from svcmesh.telemetry.metrics import LONGEST_STALL, Metrics, MetricsRuntime, Series
from tests.support.kernel_features import needs_proc_limits
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent, member


def by_name(rows: list[dict[str, Any]]) -> dict[tuple[str, ...], dict[str, Any]]:
    return {(row["Name"], *row["Labels"].values()): row for row in rows}


def with_members() -> FakeAgent:
    agent = FakeAgent()
    agent.table += [member("n2"), member("n3", MemberStatus.FAILED)]
    return agent


async def test_metrics_have_consul_json_format() -> None:
    agent = with_members()
    agent.calls.found = Callers(3, ("10.0.0.3",))
    agent.facts = Facts(node="n1", agent=AgentFacts(late_minutes=9, clock_drift_s=5.0))
    agent.calls.certificate_expires_utc = datetime.now(UTC) + timedelta(hours=1)
    agent.calls.is_certificate_due = True
    async with serving(agent) as client:
        await client.get("/v1/catalog/service/none")
        answer = (await client.get("/v1/agent/metrics")).json
        assert answer["Timestamp"] == "1970-01-01 00:00:00 +0000 UTC"
        assert answer["Points"] == []
        gauges = by_name(answer["Gauges"])
        assert gauges["consul.state.nodes",]["Value"] == 1
        assert gauges["consul.serf.members", "alive"]["Value"] == 2
        assert gauges["consul.serf.members", "failed"]["Value"] == 1
        assert gauges["consul.problems", "warning", "agent"]["Value"] == 2
        assert gauges["consul.rpc.connections", "true"]["Value"] == 2
        assert gauges["consul.rpc.connections", "false"]["Value"] == 1
        assert 3000 < gauges["consul.agent.tls.cert.expiry",]["Value"] <= 3600
        assert gauges["consul.agent.tls.cert.due",]["Value"] == 1
        counters = by_name(answer["Counters"])
        assert counters["consul.gossip.dropped", "checksum"] == {
            "Name": "consul.gossip.dropped", "Count": 1, "Rate": 0.9, "Sum": 9, "Min": 9, "Max": 9,
            "Mean": 9, "Stddev": 0, "Labels": {"reason": "checksum"},
        }  # fmt: skip
        samples = by_name(answer["Samples"])
        assert samples["consul.http.GET.v1.catalog.service._",]["Count"] == 1


async def test_raft_gauges_are_omitted_while_consul_is_authoritative() -> None:
    agent = FakeAgent()
    agent.store.gauges = lambda: {"server.isLeader": 0}
    for is_authoritative in (False, True):
        agent.upstream = cast("Upstream", SimpleNamespace(is_authoritative=is_authoritative))
        assert (Series("server.isLeader") in gauges(agent)) is not is_authoritative


async def test_requests_are_measured_by_their_route_and_errors_by_status(
    client: Client, agent: FakeAgent
) -> None:
    await client.get("/v1/health/service/web")
    await client.get("/v1/health/service/web?index=x")
    await client.get("/v1/nothing")
    assert agent.metrics.sampled[Series("http.GET.v1.health.service._")].count == 2
    assert agent.metrics.counted[Series("http.errors", (("status", "400"),))] == 1
    assert agent.metrics.counted[Series("http.errors", (("status", "404"),))] == 1


async def test_blocking_query_gauge_excludes_internal_watches() -> None:
    agent = with_members()
    agent.view.watch((NODES,), lambda: None)
    async with serving(agent) as client:

        async def waiting() -> float:
            gauges = by_name((await client.get("/v1/agent/metrics")).json["Gauges"])
            count: float = gauges["consul.http.blocking_queries",]["Value"]
            return count

        assert await waiting() == 0
        index = (await client.get("/v1/catalog/nodes")).index
        target = f"/v1/catalog/nodes?index={index}"
        queries = [asyncio.create_task(client.get(target)) for _ in range(3)]
        async with asyncio.timeout(30):
            while await waiting() != len(queries):
                pass
        for query in queries:
            query.cancel()
        await asyncio.wait(queries)


async def test_prometheus_output_is_parsable() -> None:
    async with serving(with_members()) as client:
        await client.get("/v1/catalog/nodes")
        answer = await client.get("/v1/agent/metrics?format=prometheus")
        assert answer.headers["Content-Type"].startswith("text/plain; version=0.0.4")
        values = {
            (sample.name, *sample.labels.values()): sample.value
            for family in text_string_to_metric_families(answer.text)
            for sample in family.samples
        }
        assert values["consul_state_nodes",] == 1
        assert values["consul_runtime_sys_bytes",] == values["consul_runtime_alloc_bytes",]
        assert values["consul_serf_members", "alive"] == 2
        assert values["consul_gossip_dropped_total", "checksum"] == 9
        assert values["consul_http_GET_v1_catalog_nodes_count",] == 1
        assert values["consul_http_GET_v1_catalog_nodes", "0.99"] > 0


async def test_consul_counter_is_declared_as_a_counter_with_and_without_its_suffix():
    agent = with_members()
    agent.metrics.count("raft.state.leader")
    async with serving(agent) as client:
        lines = (await client.get("/v1/agent/metrics?format=prometheus")).text.splitlines()
    for name in ("consul_raft_state_leader", "consul_raft_state_leader_total"):
        assert lines[lines.index(f"# TYPE {name} counter") + 1] == f"{name} 1.0"


@needs_proc_limits
async def test_prometheus_output_has_the_open_files_and_their_limit():
    async with serving(with_members()) as client:
        answer = await client.get("/v1/agent/metrics?format=prometheus")
    families = text_string_to_metric_families(answer.text)
    values = {sample.name: sample.value for family in families for sample in family.samples}
    assert 0 < values["process_open_fds"] <= values["process_max_fds"]


def test_a_stall_of_the_loop_is_measured() -> None:
    async def main() -> None:
        metrics = Metrics(dict, now_utc=0.0)
        runtime = MetricsRuntime(metrics)
        runtime.start()
        await asyncio.sleep(0)
        ends_at = perf_counter() + 0.05
        while perf_counter() < ends_at:
            pass
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert metrics.gauges[LONGEST_STALL]() >= 50
        await runtime.close()
        assert metrics.sampled[Series("runtime.loop_stall")].most >= 50

    with asyncio.Runner(loop_factory=WatchedEventLoop) as runner:
        runner.run(main())


async def test_host_information_uses_consul_field_names(client: Client) -> None:
    answer = (await client.get("/v1/agent/host")).json
    assert set(answer) == {"Memory", "CPU", "Host", "Disk", "CollectionTime", "Errors"}
    assert answer["Disk"]["total"] >= answer["Disk"]["used"] > 0


async def test_requests_over_a_limit_are_counted_by_reason(
    client: Client, agent: FakeAgent
) -> None:
    beyond = "+or+".join(["Port==1"] * 2000)
    answer = await client.get(f"/v1/catalog/service/web?filter={beyond}")
    assert (answer.status, b"exceeds the limit" in answer.body) == (500, True)
    await client.get("/v1/catalog/service/web?filter=Port==")
    assert (await client.get("/v1/catalog/nodes?" + "a&" * 300)).status == 400
    service = {"Service": "web", "Meta": {str(number): "" for number in range(65)}}
    node = {"Node": "db", "Address": "10.0.0.1", "Service": service}
    assert (await client.put("/v1/catalog/register", node)).status == 500
    refused = {
        dict(series.labels)["reason"]: count
        for series, count in agent.metrics.counted.items()
        if series.name == "http.refused"
    }
    assert refused == {"filter": 1, "parameters": 1, "meta": 1}


async def test_values_dropped_at_the_series_limit_are_reported(monkeypatch) -> None:
    agent = FakeAgent()
    async with serving(agent) as client:
        monkeypatch.setattr("svcmesh.telemetry.metrics.SERIES_MAX", 0)
        agent.metrics.count("one.too.many")
        found = by_name((await client.get("/v1/agent/metrics")).json["Gauges"])
    assert found["consul.telemetry.dropped_values",]["Value"] >= 1
