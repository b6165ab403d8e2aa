"""The HTTP endpoints for the store cutover."""

import pytest

from tests.svcmesh.api.client import all_endpoints, serving
from tests.svcmesh.api.fakes import FakeAgent

ROUTES = [route for route in all_endpoints() if route[1].startswith("/v1/agent/store-")]


@pytest.mark.parametrize(("method", "path"), ROUTES)
async def test_endpoint_returns_400_if_no_consul_servers_are_configured(
    method: str, path: str
) -> None:
    async with serving(FakeAgent()) as client:
        response = await (client.get if method == "GET" else client.put)(path)
    assert response.status == 400
    assert "consul.servers" in response.text
