"""Route registration, and lazy loading of endpoint modules."""

import asyncio
import pkgutil
import sys
import threading
from importlib import import_module

import pytest

from svcmesh import api
from svcmesh.api import kv
from svcmesh.api.routes import AREAS, LAZY_AREAS
from svcmesh.net.http.messages import ApiError
from tests.svcmesh.api.client import all_endpoints, http_api, serving
from tests.svcmesh.api.fakes import FakeAgent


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
