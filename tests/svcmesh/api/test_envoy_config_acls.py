"""With `acl.restrict_envoy_config`, raw Envoy configuration needs `mesh:write`."""

import pytest

from tests.svcmesh.agent.acl_server import acl_server

RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "write" }'
UPSTREAM = {"DestinationName": "db", "LocalBindPort": 5432}
PROXIES = [
    ({"Config": {"protocol": "http", "envoy_stats_tags": ["a=b"]}}, False),
    ({"Config": {"envoy_extra_static_listeners_json": "{}"}}, True),
    ({"config": {"Envoy_Tracing_JSON": "{}"}}, True),
    ({"Upstreams": [UPSTREAM | {"Config": {"envoy_cluster_json": "{}"}}]}, True),
]


def registrations(proxy):
    own = {"Kind": "connect-proxy", "Port": 1, "Proxy": proxy | {"DestinationServiceName": "web"}}
    external = {"Node": "out", "Service": own | {"Service": "proxy"}}
    sidecar = {"SidecarService": {"Proxy": proxy, "Check": {"TTL": "1h"}}}
    yield "agent/service/register", own | {"Name": "proxy"}
    yield "agent/service/register", {"Name": "web", "Port": 80, "Connect": sidecar}
    yield "catalog/register", external | {"Address": "127.0.0.2"}
    yield "txn", [{"Service": external | {"Verb": "set"}}]


@pytest.mark.parametrize("settings", [[], ["acl { restrict_envoy_config = true }"]])
async def test_only_registering_raw_configuration_needs_mesh_write(settings):
    async with acl_server(*settings) as server:
        plain = await server.create_token(RULES)
        mesh = await server.create_token(f'{RULES} mesh = "write"')
        for proxy, is_raw in PROXIES:
            for path, body in registrations(proxy):
                assert (await server.http("PUT", f"/v1/{path}", body, mesh)).status == 200
                answer = await server.http("PUT", f"/v1/{path}", body, plain)
                assert (answer.status != 200) == bool(is_raw and settings), (path, body)
        for path in "maintenance/proxy?enable=true", "deregister/proxy", "deregister/web":
            assert (
                await server.http("PUT", f"/v1/agent/service/{path}", None, plain)
            ).status == 200
