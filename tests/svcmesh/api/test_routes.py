"""Route registration, lazy loading of endpoint modules, and coverage in the manual."""

import asyncio
import pkgutil
import re
import sys
import threading
from importlib import import_module
from pathlib import Path

import pytest

from svcmesh import api
from svcmesh.api import kv
from svcmesh.api.routes import AREAS, LAZY_AREAS
from svcmesh.net.http.messages import ApiError
from tests.svcmesh.api.client import all_endpoints, http_api, serving
from tests.svcmesh.api.fakes import FakeAgent

# Consul's own routes under /v1/, which the svcmesh manual does not have to list.
CONSUL_ROUTES = """
    acl/auth-method acl/auth-methods acl/binding-rule acl/binding-rules acl/bootstrap acl/clone
    acl/create acl/destroy acl/info acl/list acl/login acl/logout acl/policies acl/policy
    acl/policy/name acl/replication acl/role acl/role/name acl/roles acl/rules/translate acl/token
    acl/templated-policies acl/templated-policy/name acl/templated-policy/preview
    acl/token/self acl/tokens acl/update agent/check/deregister agent/check/fail agent/check/pass
    agent/check/register agent/check/update agent/check/warn agent/checks agent/connect/authorize
    agent/connect/ca/leaf agent/connect/ca/roots agent/force-leave agent/health/service/id
    agent/health/service/name agent/host agent/join agent/leave agent/maintenance
    agent/service/deregister agent/service/maintenance agent/services agent/token catalog/connect
    catalog/datacenters catalog/deregister catalog/gateway-services catalog/node
    catalog/node-services catalog/nodes catalog/service config connect/ca/configuration
    connect/ca/roots connect/intentions/check connect/intentions/exact connect/intentions/match
    coordinate/datacenters coordinate/node coordinate/update event/fire event/list health/connect
    health/ingress health/node health/state internal/acl/authorize internal/ui/gateway-intentions
    internal/ui/gateway-services-nodes internal/ui/node internal/ui/nodes internal/ui/services
    operator/autopilot/configuration operator/autopilot/health operator/raft/configuration
    operator/raft/peer query session/create session/destroy session/info session/list session/node
    session/renew snapshot status/leader status/peers
    agent/metrics/stream agent/version exported-services imported-services operator/usage peering
    peerings
"""


async def test_every_endpoint_is_found_on_the_first_request() -> None:
    agent = FakeAgent()
    for method, path in all_endpoints():
        router = http_api(agent).endpoints.router
        try:
            route, _ = await router.find(method, f"{path}x" if path.endswith("/") else path)
        except ApiError:
            pytest.fail(f"add a prefix of {path} to LAZY_AREAS in svcmesh/api/routes.py")
        assert route.path == path


def test_every_endpoint_module_is_registered() -> None:
    modules = [
        import_module(f"{api.__name__}.{module.name}")
        for module in pkgutil.iter_modules(api.__path__)
    ]
    areas = {module for module in modules if hasattr(module, "add_routes")}
    listed = {*AREAS, kv, *(import_module(f"{api.__name__}.{name}") for name in LAZY_AREAS)}
    assert areas - listed == set(), "add it to AREAS or LAZY_AREAS in svcmesh/api/routes.py"


def test_manual_documents_every_route_that_consul_lacks() -> None:
    manual = (Path(__file__).parents[3] / "docs/api.md").read_text()
    routes = {path.rstrip("/") for _, path in all_endpoints()}
    routes -= {f"/v1/{path}" for path in CONSUL_ROUTES.split()}
    missing = {path for path in routes if not re.search(rf"{path}(?![\w-])", manual)}
    assert missing == set(), "add it to docs/api.md"


async def test_lazy_endpoint_module_is_imported_in_a_worker_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    name, threads = "svcmesh.api.txn", list[threading.Thread]()

    class Finder:
        @staticmethod
        def find_spec(wanted: str, *_: object) -> None:
            if wanted == name:
                threads.append(threading.current_thread())

    monkeypatch.delitem(sys.modules, name, raising=False)
    monkeypatch.setattr(sys, "meta_path", [Finder, *sys.meta_path])
    async with serving(FakeAgent()) as client:
        answers = await asyncio.gather(*(client.put("/v1/txn", []) for _ in range(3)))
    assert [response.status for response in answers] == [200] * 3
    assert threads
    assert threading.main_thread() not in threads


async def test_failed_lazy_import_asks_for_a_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Simulate an upgrade that removed the module.
    monkeypatch.setitem(sys.modules, "svcmesh.api.txn", None)
    async with serving(FakeAgent()) as client:
        for _ in range(2):
            answer = await client.put("/v1/txn", [])
            assert (answer.status, "restart the agent" in answer.text) == (500, True)
