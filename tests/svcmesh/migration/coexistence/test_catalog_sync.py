"""Syncing local services and checks to the Consul catalog."""

import asyncio
import json
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import structs

from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.records import HealthStatus
from svcmesh.migration.coexistence import catalog_sync as module
from svcmesh.migration.coexistence.catalog_sync import Agent, CatalogSyncer
from svcmesh.services.checks.table import CheckState
from svcmesh.services.definitions.checks import CheckDefinition, Maintenance
from svcmesh.services.definitions.services import parse_service_definition
from tests.support.builders import new_consul_servers
from tests.support.patience import until
from tests.svcmesh.dns.views import view_with_web
from tests.svcmesh.migration.coexistence.consul import FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker

NODE = {"ID": "i", "Address": "10.0.0.1", "TaggedAddresses": {}, "Meta": {}}


def agent(*services: dict[str, Any]) -> Agent:
    """Return an agent with these services and no ACL tokens."""
    definitions = [parse_service_definition(one, where="s", strict=True) for one in services]
    running = SimpleNamespace(
        services={one.id: one for one in definitions},
        table={},
        tag_checks=lambda _: [],
        configured_services=set(),
        configured_checks=set(),
    )
    return Agent(
        node_name="a",
        datacenter="dc1",
        running=running,
        view=view_with_web(),
        others=None,
        node=lambda: dict(NODE),
        service=lambda one: {"ID": one.id, "Service": one.name, "Port": one.record.port},
        check=lambda _: {},
        agent_token=str,
        default_token=str,
        config_file_token=str,
        place=lambda: None,  # unused
        members=int,
        changes=ChangeLog(started_utc=0.0),
        expect_no_peers=lambda: None,
    )


def test_each_service_is_written_with_its_own_or_the_anonymous_token(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "COMPARE_S", 0.01)

    async def answer(request: FakeRequest) -> FakeResponse:
        if request.method == "GET":
            return FakeResponse(b"null")
        service = json.loads(request.body).get("Service", {}).get("Service")
        return FakeResponse(b"Permission denied", 403) if service == "db" else FakeResponse(b"true")

    async def main() -> None:
        async with consul(answer) as one:
            servers = new_consul_servers([one.address], Random())
            local = agent({"name": "web", "token": "t"}, {"name": "db"}, {"name": "file"})
            local = structs.replace(local, config_file_token=lambda: "f")
            local.running.configured_services |= {"web", "file"}
            work = CatalogSyncer(local, servers, FakeTracker(), Random())
            running = asyncio.create_task(work.run())
            # Wait for another full comparison, which retries the rejected write.
            await until(lambda: sum(request.method == "PUT" for request in one.requests) > 5)
            by_token = {
                (
                    json.loads(request.body).get("Service", {}).get("Service"),
                    request.headers["x-consul-token"],
                )
                for request in one.requests
                if request.method == "PUT"
            }
            assert by_token == {
                (None, "anonymous"),
                ("web", "t"),
                ("db", "anonymous"),
                ("file", "f"),
            }
            assert "Permission denied" in work.failures["service db"]
            assert "service web" not in work.failures
            assert caplog.text.count("service db could not be synced") == 1
            running.cancel()
            servers.close()

    asyncio.run(main())


def test_tag_check_decides_the_tag_in_consuls_catalog_despite_a_tag_override() -> None:
    local = agent(
        {"name": "db", "enable_tag_override": True, "check": {"ttl": "1m", "tag": "primary"}}
    )
    local.running.tag_checks = lambda one: [
        CheckState(one.checks[0], HealthStatus.PASSING, "", 0, 0)
    ]
    local = structs.replace(
        local,
        service=lambda one: {
            "Tags": one.record.tags,
            "EnableTagOverride": one.record.enable_tag_override,
        },
    )
    written = []

    async def answer(request: FakeRequest) -> FakeResponse:
        if request.method == "PUT" and (service := json.loads(request.body).get("Service")):
            written.append((service["Tags"], service["EnableTagOverride"]))
        return FakeResponse(b"null")

    async def main() -> None:
        async with consul(answer) as one:
            servers = new_consul_servers([one.address], Random())
            running = asyncio.create_task(
                CatalogSyncer(local, servers, FakeTracker(), Random()).run()
            )
            await until(lambda: written)
            running.cancel()
            servers.close()

    asyncio.run(main())
    assert written[0] == (["primary"], False)


def test_check_with_invalid_utf_8_id_stays_in_the_catalog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Consul replaces invalid bytes. If two IDs then collide, the critical check is kept."""
    monkeypatch.setattr(module, "COMPARE_S", 0.01)
    failing, passing = b"caf\xe8", b"caf\xe9"
    names = (one.decode("utf-8", "surrogateescape") for one in (failing, passing))
    statuses = dict(zip(names, ("critical", "passing"), strict=True))
    catalog: dict[str, Any] = {}

    async def answer(request: FakeRequest) -> FakeResponse:
        if request.method == "GET":
            node = {"Node": NODE, "Services": {}}
            is_health = "/health/" in request.target
            return FakeResponse(json.dumps([*catalog.values()] if is_health else node).encode())
        body = json.loads(request.body)
        assert request.target.endswith("/register"), "nothing is deregistered"
        catalog.update({one["CheckID"]: one for one in body.get("Checks", ())})
        return FakeResponse(b"true")

    async def main() -> None:
        async with consul(answer) as one:
            servers, local = new_consul_servers([one.address], Random()), agent()
            definition = SimpleNamespace(service_id="", token="", source=None)
            for name in statuses:
                state = SimpleNamespace(definition=definition, checked_at=1.0)
                local.running.table[name] = state
            local.running.check_record = str
            fields = {"Output": "\udcff", "ServiceID": ""}
            show: Any = lambda name: {"CheckID": name, "Status": statuses[name], **fields}  # noqa: E731 -- short
            work = CatalogSyncer(
                structs.replace(local, check=show), servers, FakeTracker(), Random()
            )
            running = asyncio.create_task(work.run())
            await until(lambda: sum("/health/" in request.target for request in one.requests) > 3)
            assert {name: check["Status"] for name, check in catalog.items()} == {
                "caf\ufffd": "critical"
            }
            assert sum(request.method == "PUT" for request in one.requests) == 1
            running.cancel()
            servers.close()

    asyncio.run(main())


@pytest.mark.parametrize("found", ['{"status": "ok"}', "[]", "5", '{"Node": 1, "Services": {}}'])
def test_response_from_a_non_consul_server_is_logged(
    found: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def answer(_: FakeRequest) -> FakeResponse:
        return FakeResponse(found.encode())

    async def main() -> None:
        async with consul(answer) as one:
            servers = new_consul_servers([one.address], Random())
            work = CatalogSyncer(agent(), servers, FakeTracker(), Random())
            running = asyncio.create_task(work.run())
            expected = f"is not a Consul server: its catalog entry for this node is {found}"
            await until(lambda: expected in caplog.text)
            running.cancel()
            servers.close()

    asyncio.run(main())


async def test_maintenance_of_a_deregistered_instance_is_not_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "COMPARE_S", 0.01)

    async def answer(request: FakeRequest) -> FakeResponse:
        return FakeResponse(b"null" if request.method == "GET" else b"true")

    async with consul(answer) as one:
        servers, local = new_consul_servers([one.address], Random()), agent()
        check = CheckDefinition(
            "retained", "", Maintenance(4e9, "web", is_retained=True), service_id="web"
        )
        local.running.table[check.id] = SimpleNamespace(definition=check, checked_at=None)
        local.running.check_record = str
        local = structs.replace(local, check=lambda name: {"CheckID": name, "ServiceID": "web"})
        running = asyncio.create_task(CatalogSyncer(local, servers, FakeTracker(), Random()).run())
        await until(lambda: sum("/health/" in request.target for request in one.requests) > 1)
        running.cancel()
        servers.close()
        assert not any(b"retained" in request.body for request in one.requests)
