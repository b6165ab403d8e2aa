"""Other agents can forward only the requests that are meant for them."""

import asyncio

import pytest

from svcmesh.api.common.forwarded_messages import LeaderRequest, PackedRequest, PrimaryRequest
from svcmesh.api.routes import LEADERLESS_S
from svcmesh.net.rpc import ErrorCode
from svcmesh.store.results import NoLeaderError
from tests.support import virtual
from tests.svcmesh.api.client import http_api
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.net.rpc.simulated_pool import outcome_of


@pytest.mark.parametrize("primary", ["dc1", "dc2"])
async def test_each_method_serves_only_its_own_endpoints(primary: str) -> None:
    agent = FakeAgent(config(hcl=[f'primary_datacenter = "{primary}"']))
    api = http_api(agent)
    methods, served = {**api.methods, **api.remote_methods}, set[tuple[str, str]]()
    for path in ("agent/self", "catalog/nodes", "acl/policies"):
        fields = "GET", f"/v1/{path}", {}, b"", "n2", ""
        packed = PackedRequest(*fields)
        for request in (packed, PrimaryRequest(*fields), LeaderRequest(packed, 1)):
            response = await outcome_of(methods[request.METHOD].handler(request, 1.0))
            if getattr(response, "code", None) != ErrorCode.REFUSED:
                served.add((request.METHOD, path))
    await api.close()
    await agent.close()
    assert served == {
        ("http", "catalog/nodes"),
        ("http", "acl/policies"),
        ("acl.request", "acl/policies"),
        *([("acl.primary", "acl/policies")] if primary == "dc1" else []),
    }


async def test_forwarded_request_is_subject_to_the_body_limit_of_the_receiver() -> None:
    agent = FakeAgent(config(hcl=["limits { http_max_request_body_size = 1024 }"]))
    request = PackedRequest("PUT", "/v1/catalog/register", {}, b" " * 1025, "n2", "")
    assert (await http_api(agent).serve_datacenter(request, 1.0)).status == 413
    await agent.close()


@pytest.mark.parametrize("timeout_s", [2.0, 600.0])
def test_forwarded_request_waits_for_a_leader_for_a_bounded_time(timeout_s: float) -> None:
    async def main() -> None:
        agent, request = FakeAgent(), PackedRequest("PUT", "/v1/kv/k", {}, b"", "n2", "")
        agent.store.failure = NoLeaderError()
        assert (await http_api(agent).serve_datacenter(request, timeout_s)).status == 500
        assert 1 < asyncio.get_running_loop().time() <= min(timeout_s, LEADERLESS_S)
        await agent.close()

    virtual.run(main())
