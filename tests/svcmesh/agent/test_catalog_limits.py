"""A real agent rejects growth beyond the catalog's limits, and nothing else."""

import asyncio
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.admission import EXTERNAL, HOST, Admission, Quota, growth_of
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.entries import Usage
from svcmesh.config import load_config
from svcmesh.diagnostics.capacity import CapacityMonitor
from svcmesh.diagnostics.detectors.capacity import capacity_problems
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.svcmesh.agent.acl_server import acl_server
from tests.svcmesh.services.world import service

REGISTER = "/v1/agent/service/register"
WEB = {"Name": "web", "Port": 80, "Check": {"CheckID": "c", "TTL": "1h", "Status": "passing"}}
DB = {"Node": "Rds", "Address": "192.0.2.1", "Service": {"Service": "db"}}


def leak(number, size=1000):
    return {"Name": "worker", "ID": f"w{number}", "Tags": ["x" * size]}


def test_settings_default_to_the_documented_budgets():
    limits = load_config({"dev": True}, []).limits
    assert limits.catalog_max_host_size == HOST.bytes_max == 64 << 20
    assert limits.catalog_max_external_size == EXTERNAL.bytes_max == 256 << 20


@pytest.mark.parametrize("extra", [Usage(1, 0), Usage(0, 1)])
def test_reserved_room_is_taken_until_the_request_ends(extra):
    quota = Quota(replace(HOST, records_max=10, bytes_max=100), lambda: Usage(4, 40))
    for _ in range(2):
        with pytest.raises(ConfigError, match="is reached"), quota.reserve(Usage(6, 60)):
            quota.check(extra)
        quota.check(Usage(6, 60))


def test_removal_frees_no_room_before_it_is_committed():
    assert growth_of([(service("web", 80).record, None)]) == (0, 0)


async def test_configured_budget_rejects_a_leak_until_there_is_room():
    async with acl_server("limits { catalog_max_host_size = 4096 }") as server:
        answers = [await server.http("PUT", REGISTER, leak(number)) for number in range(4)]
        assert [answer.status for answer in answers] == [200, 200, 200, 400]
        assert "4 KiB" in answers[3].text
        assert "limits.catalog_max_host_size" in answers[3].text
        assert "w3" not in (await server.http("GET", "/v1/agent/services")).json
        await server.put("/v1/agent/service/deregister/w0")
        await server.put(REGISTER, leak(3))
        assert (await server.http("PUT", REGISTER, leak(3, 2000))).status == 400


async def test_concurrent_registrations_cannot_exceed_a_limit_together():
    async with acl_server() as server:
        parts = server.agent.parts
        used = parts.catalog.replica.usage(parts.node_id).records
        parts.catalog.admission.host.limits = replace(HOST, records_max=used + 3)
        requests = (parts.local.register_service(service(f"s{n}", 80)) for n in range(10))
        await asyncio.gather(*requests, return_exceptions=True)
        assert len(parts.local.running.services) == 3


@pytest.mark.parametrize("limit", ["records_max", "bytes_max"])
async def test_host_beyond_a_limit_can_do_everything_but_grow(limit):
    async with acl_server() as server:
        await server.put(REGISTER, WEB)
        server.agent.parts.catalog.admission.host.limits = replace(HOST, **{limit: 1})
        check = {"Name": "new", "TTL": "1h"}
        assert (await server.http("PUT", "/v1/agent/check/register", check)).status == 400
        assert (await server.http("PUT", REGISTER, WEB | {"Check": check})).status == 400
        await server.put(REGISTER, WEB)
        renamed = WEB | {"Check": WEB["Check"] | {"CheckID": "d"}}
        await server.put(REGISTER + "?replace-existing-checks", renamed)
        await server.put("/v1/agent/check/fail/d?note=" + "x" * 500)
        await server.put("/v1/agent/service/maintenance/web?enable=true")
        await server.put("/v1/agent/maintenance?enable=true")
        assert len((await server.http("GET", "/v1/health/state/critical")).json) == 3
        await server.put("/v1/agent/service/deregister/web")


@pytest.mark.parametrize(
    "path",
    [
        pytest.param("service/maintenance/web?enable=true&reason=" + "x" * 9000, id="maintenance"),
        pytest.param("check/fail/c?note=" + "x" * 4000, id="status"),
    ],
)
async def test_instance_whose_tags_fill_a_record_can_be_taken_out_of_traffic(path):
    async with acl_server() as server:
        await server.put(REGISTER, WEB)
        await server.put(REGISTER, {"Name": "web", "Port": 80, "Tags": ["x" * 65000]})
        await server.put("/v1/agent/" + path)
        assert (await server.http("GET", "/v1/health/service/web?passing")).json == []


@pytest.mark.parametrize("limit", ["records_max", "bytes_max"])
async def test_external_records_beyond_a_limit_can_do_everything_but_grow(limit):
    async with acl_server() as server:
        catalog, check = server.agent.parts.catalog, {"Name": "c", "Status": "passing"}
        await server.put("/v1/catalog/register", DB | {"Check": check})
        catalog.admission.external.limits = replace(EXTERNAL, **{limit: 1})
        node = {"Node": {"Verb": "set", "Node": {"Node": "new", "Address": "192.0.2.2"}}}
        for request in [
            ("PUT", "/v1/catalog/register", DB | {"Node": "new"}),
            ("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": "k"}}, node]),
            ("POST", "/v1/query", {"Name": "q", "Service": {"Service": "db"}}),
            ("PUT", "/v1/routing/db", {"MinHealthy": 2}),
        ]:
            answer = await server.http(*request)
            assert (answer.status, "all external records" in answer.text) == (400, True), answer
        assert (await server.http("GET", "/v1/kv/k")).status == 404
        failed = check | {"Status": "critical", "Output": "connection refused"}
        await server.put("/v1/catalog/register", DB | {"Check": failed})
        size = sum(len(encode_body(body)) for _, body in catalog.external_records())
        assert catalog.replica.external.usage() == (3, size)
        await server.put("/v1/catalog/deregister", {"Node": "Rds"})
        assert catalog.replica.external.usage() == (0, 0)


async def warnings(monitor, budgets, authorizer=EVERYTHING):
    found = await run_sliced(monitor.find(budgets, now=0))
    return [(one.name, one.text) for one in capacity_problems(found, ResultFilter(authorizer))]


async def test_warning_from_a_quarter_of_a_budget_names_the_host_and_the_largest_service():
    async with acl_server() as server:
        parts = server.agent.parts
        monitor = CapacityMonitor(parts.catalog)
        await server.put(REGISTER, WEB)
        await server.put(REGISTER, leak(1))
        budget = 4 * parts.catalog.replica.usage(parts.node_id).size_bytes
        assert await warnings(monitor, {"n1": budget + 1}) == []
        [(name, text)] = await warnings(monitor, {"n1": budget})
        assert name == "n1"
        assert text.endswith('KiB; the largest share is the service "worker"')
        assert "worker" not in str(await warnings(monitor, {"n1": budget}, Authorizer(())))
        await server.put(REGISTER, {"Name": "larger", "Tags": ["x" * 2000]})
        assert '"larger"' in str(await warnings(monitor, {"n1": budget}))


async def test_warning_from_three_quarters_of_the_external_records():
    async with acl_server() as server:
        catalog = server.agent.parts.catalog
        catalog.admission.external.limits = replace(EXTERNAL, records_max=4)
        await server.put("/v1/catalog/register", DB)
        assert await warnings(CapacityMonitor(catalog), {}) == []
        await server.put("/v1/catalog/register", DB | {"Service": {"Service": "db", "ID": "2"}})
        problems = await server.agent.parts.findings.all_problems()
        assert (
            "external records use 3 of 4 catalog records; "
            'the largest share is the service "db" on rds'
        ) in [problem.text for problem in problems]


def test_each_configured_budget_applies_to_its_own_quota():
    admission = Admission(MagicMock(), "n1")
    admission.set_budgets(host_bytes=1000, external_bytes=2000)
    assert (admission.host.limits.bytes_max, admission.external.limits.bytes_max) == (1000, 2000)
