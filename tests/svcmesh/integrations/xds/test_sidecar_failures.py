"""Clients that are denied, filtered by ACLs or misconfigured show up in the log and in `doctor`."""

import asyncio

import pytest

from svcmesh.acl.denials import missing_rules
from svcmesh.catalog.records import ServiceRecord
from svcmesh.integrations.xds.endpoints import ServiceEndpoints
from svcmesh.integrations.xds.instances import TOKEN_S
from svcmesh.integrations.xds.messages import CLUSTER, ENDPOINTS, LISTENER, Request
from svcmesh.integrations.xds.proxies import Proxies
from svcmesh.integrations.xds.sidecar_failures import DENIAL_KEPT_S, SidecarFailures
from svcmesh.integrations.xds.stream import DiscoveryStream
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.execution import QuerySource
from tests.support.builders import new_instances, new_service_endpoints
from tests.support.virtual import run
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.integrations.xds.envoy import Envoy, register

ALL = frozenset[str]()


def xds_of(agent: FakeAgent) -> tuple[ServiceEndpoints, Proxies]:
    instances = new_instances(
        agent.config, agent.view, agent.acl_resolver, agent.readiness, agent.queries
    )
    proxies = Proxies(
        agent.local.running, agent.view, agent.mesh, agent.acl_resolver, instances, node_name="n1"
    )
    return new_service_endpoints(agent.config, agent.view, instances), proxies


def test_deleted_token_is_reported_until_the_sidecar_has_a_valid_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scene() -> None:
        tokens = Tokens({"of-web": "service:w:web"})
        agent = agent_with_acls(tokens)
        await register(agent)
        endpoints, proxies = xds_of(agent)
        bearer = tokens.by_secret.pop("of-web")
        for is_valid in (False, False, True):
            if is_valid:
                tokens.by_secret["of-web"] = bearer
            stream = DiscoveryStream(Envoy(), endpoints, proxies)
            stream.handle_request(Request(CLUSTER, ALL, "", "web-proxy"))
            await asyncio.sleep(TOKEN_S)
            stream.close()
            failure = proxies.failures.current().get("sidecar web-proxy", "")
            assert ("ACL not found" in failure) is not is_valid

    run(scene())
    assert caplog.messages.count("denied a sidecar of web: ACL not found") == 1


def test_rejected_listener_is_reported_until_envoy_accepts_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scene() -> None:
        agent = FakeAgent()
        await register(agent)
        endpoints, proxies = xds_of(agent)
        stream = DiscoveryStream(Envoy(), endpoints, proxies)
        stream.handle_request(Request(LISTENER, ALL, "", "web-proxy"))
        stream.handle_request(Request(LISTENER, ALL, "port in use"))
        stream.handle_request(Request(CLUSTER, ALL, ""))
        expected = {"sidecar web-proxy": "Envoy rejects its configuration: port in use"}
        assert proxies.failures.current() == expected
        stream.handle_request(Request(LISTENER, ALL, ""))
        assert proxies.failures.current() == {}
        stream.handle_request(Request(LISTENER, ALL, "port in use"))
        stream.close()
        assert proxies.failures.current() == {}
        await proxies.close()

    run(scene())
    assert f"xDS client web-proxy rejects {LISTENER}: port in use" in caplog.messages


def test_denial_of_a_stopped_or_unregistered_sidecar_is_dropped() -> None:
    now = 0.0
    failures = SidecarFailures(lambda proxy_id: proxy_id == "web-proxy", lambda: now)
    failures.note_denied("web-proxy", "ACL not found")
    failures.note_denied("other", "ACL not found")
    assert [*failures.current()] == ["sidecar web-proxy"]
    now = DENIAL_KEPT_S
    assert failures.current() == {}


@pytest.mark.parametrize("client", ["xds", "prepared query"])
@pytest.mark.parametrize(
    ("rules", "missing"),
    [
        ("node:r:*", ['service "db" { policy = "read" }']),
        ("service:r:*", ['node "n1" { policy = "read" }']),
        ("service:r:db node:r:*", []),
    ],
)
def test_permission_that_hides_a_service_is_recorded(
    client: str, rules: str, missing: list[str]
) -> None:
    async def scene() -> None:
        agent = agent_with_acls(Tokens({"of-web": rules}))
        assert agent.acl_resolver is not None
        agent.put_own(ServiceRecord("db", "db", port=5432))
        if client == "xds":
            endpoints, _ = xds_of(agent)
            stream = DiscoveryStream(Envoy(), endpoints, None)
            stream.handle_request(Request(ENDPOINTS, frozenset({"db"}), "", "edge"))
            await asyncio.sleep(1)
            await endpoints.close()
        else:
            await agent.queries.create({"Name": "near", "Service": {"Service": "db"}})
            TOKEN.set("of-web")
            await agent.queries.execute("near", QuerySource())
        denials = agent.acl_resolver.denials.by_token().get("of-of-web", [])
        assert [rule for rule, _ in missing_rules(denials)] == missing

    run(scene())
