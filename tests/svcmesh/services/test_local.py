import asyncio
from collections.abc import Awaitable, Callable, Generator
from pathlib import Path

import pytest

from svcmesh.catalog.records import Body, CheckRecord, HealthStatus, Kind, ServiceRecord
from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.errors import (
    ConfigError,
    ScriptsDisabledError,
    StorageError,
    UnknownServiceError,
)
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.services import local as local_module
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.services import ServiceDefinition, parse_service_definition
from svcmesh.services.local import LocalState
from svcmesh.services.persistence import REGISTRATIONS, PersistedState, load_persisted
from svcmesh.services.probes.script import ScriptProbe
from svcmesh.services.validation import ScriptPolicy
from tests.svcmesh.services.world import (
    Published,
    local_state,
    persisted_check_ids,
    persisted_ports,
    play,
    service,
    ttl,
)


def test_a_registered_service_is_published_and_on_disk(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        await local.register_service(service("web", 80))
        assert published.ports == persisted_ports(data_dir) == {"web": 80}
        await local.deregister_service("web")
        assert published.ports == persisted_ports(data_dir) == {}

    play(tmp_path, story)


def test_service_id_with_path_characters_is_persisted(tmp_path: Path) -> None:
    async def story(local: LocalState, _: Published, data_dir: DataDir) -> None:
        await local.register_service(service("db/../1", 80))
        assert persisted_ports(data_dir) == {"db/../1": 80}

    play(tmp_path, story)


def test_check_output_with_invalid_utf8_can_be_replicated(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, _: DataDir) -> None:
        await local.register_check(ttl("c"))
        await local.report("c", HealthStatus.CRITICAL, "caf\udce9 \ud83d\ude00 \0 \x1b[31m")
        assert replication_problem(published.records["c"]) is None
        assert published.records["c"].output == "caf\ufffd \U0001f600 \0 \x1b[31m"

    play(tmp_path, story)


def test_a_service_that_cannot_be_saved_is_not_published(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        (tmp_path / "registrations.journal").unlink()
        (tmp_path / "registrations.journal").mkdir()
        with pytest.raises(StorageError):
            await local.register_service(service("web", 80, ttl("c", "web")))
        assert published.ports == published.statuses == {}
        assert local.running.services == {}

    play(tmp_path, story)


def test_reloading_replaces_configured_services_and_keeps_registered_ones(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        local.load(
            PersistedState(services=[service("api", 1)]), [service("web", 80), service("db", 5)]
        )
        await local.reconfigure([service("web", 81), service("cache", 6)])
        assert published.ports == {"api": 1, "web": 81, "cache": 6}

    play(tmp_path, story)


def pause_once(
    monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], Awaitable[None]], *, after: int = 1
) -> None:
    """Make a reload pause once, after `after` steps, and run `meanwhile`."""

    async def in_turns(steps: Generator[None]) -> None:
        for _ in range(after):
            next(steps)
        await meanwhile()
        for _ in steps:
            pass

    monkeypatch.setattr(local_module, "run_sliced", in_turns)


def test_registration_during_a_reload_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        async def take_over_service() -> None:
            (left,) = local.running.services
            await local.register_service(service(left, 99))

        async def take_over_check() -> None:
            (left,) = local.running.table
            await local.register_check(ttl(left))

        local.load(PersistedState(), [service("web", 80), service("db", 5)])
        pause_once(monkeypatch, take_over_service)
        await local.reconfigure([])
        assert [*published.ports.values()] == [99]
        await local.reconfigure([], [ttl("a"), ttl("b")])
        pause_once(monkeypatch, take_over_check)
        await local.reconfigure([])
        assert {*published.statuses} == persisted_check_ids(data_dir) != set()

    play(tmp_path, story)


def test_service_deregistered_during_a_reload_leaves_no_checks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        await local.register_service(service("api", 1))
        pause_once(monkeypatch, lambda: local.deregister_service("api"))
        await local.reconfigure([service("web", 80)], [ttl("c", "api")])
        assert (published.ports, published.statuses) == ({"web": 80}, {})

    play(tmp_path, story)


def test_reload_swaps_an_instance_id_atomically(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        async def look() -> None:
            assert published.ports == {"api": 1, "web-2": 80}

        def web(number: int) -> ServiceDefinition:
            return ServiceDefinition(ServiceRecord(id=f"web-{number}", name="web", port=80))

        local.load(PersistedState(), [service("api", 1), web(1)])
        pause_once(monkeypatch, look)
        await local.reconfigure([service("api", 2), web(2)])
        assert published.ports == {"api": 2, "web-2": 80}

    play(tmp_path, story)


def test_instance_always_has_a_check_while_a_reload_changes_the_check_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        async def look() -> None:
            assert published.statuses

        local.load(PersistedState(), [service("web", 80, ttl("old", "web"))])
        pause_once(monkeypatch, look)
        await local.reconfigure([service("web", 80, ttl("new", "web"))])
        assert published.statuses == {"new": "critical"}

    play(tmp_path, story)


def test_new_configured_service_is_published_with_its_standalone_checks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        async def look() -> None:
            assert (published.ports, published.statuses) == ({"web": 80}, {"c": "critical"})

        pause_once(monkeypatch, look)
        await local.reconfigure([service("web", 80), service("db", 5)], [ttl("c", "web")])

    play(tmp_path, story)


def test_id_of_a_different_service_cannot_be_reused(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        orders = service("orders", 1, ttl("health", "orders"))
        await local.register_service(orders)
        await local.register_service(orders)
        with pytest.raises(ConfigError, match='taken by a check of the service "orders"'):
            await local.register_service(service("invoices", 2, ttl("health", "invoices")))
        with pytest.raises(ConfigError, match='taken by a check of the service "orders"'):
            await local.register_check(ttl("health"))
        invoices = ServiceDefinition(ServiceRecord("orders", "invoices", port=2))
        with pytest.raises(ConfigError, match='taken by the service "orders" at port 1'):
            await local.register_service(invoices)
        assert published.ports == {"orders": 1}
        # With the same port, a new name is an update of the same service.
        await local.register_service(ServiceDefinition(ServiceRecord("orders", "new", port=1)))
        await local.reconfigure([service("bills", 3, ttl("health", "bills"))])
        assert {*published.statuses} == {"health", "health:bills"}

    play(tmp_path, story)


def test_first_of_two_concurrent_registrations_gets_the_check_id(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        both = [service(name, 80, ttl("health", name)) for name in ("orders", "invoices")]
        outcomes = await asyncio.gather(*map(local.register_service, both), return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [list, ConfigError]
        assert published.ports == persisted_ports(data_dir) == {"orders": 80}

    play(tmp_path, story)


def test_concurrently_registered_sidecars_get_distinct_ports(tmp_path: Path) -> None:
    bodies = [{"Name": name, "Connect": {"SidecarService": {}}} for name in ("web", "api")]

    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        wanted = [parse_service_definition(body, where="", strict=True) for body in bodies]
        await asyncio.gather(*map(local.register_service, wanted))
        proxies = {name: port for name, port in published.ports.items() if "proxy" in name}
        assert proxies == {"web-sidecar-proxy": 21000, "api-sidecar-proxy": 21001}

    play(tmp_path, story)


def test_registrations_concurrent_with_deregistration_leave_no_checks(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        await local.register_service(service("web", 80))
        _, _, refused = await asyncio.gather(
            local.register_service(service("web", 80, ttl("new", "web"))),
            local.deregister_service("web"),
            local.register_check(ttl("late", "web")),
            return_exceptions=True,
        )
        assert isinstance(refused, UnknownServiceError)
        # A leftover check would attach to the next service with this ID after a restart.
        assert persisted_check_ids(data_dir) == {*published.statuses} == set()

    play(tmp_path, story)


def test_configured_check_without_its_service_does_not_prevent_startup(
    tmp_path: Path,
) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        local.load(PersistedState(), [service("web", 80)], [ttl("lost", "api"), ttl("disk")])
        assert (published.ports, {*published.statuses}) == ({"web": 80}, {"disk"})
        assert local.running.failures == {"check lost": "has no service api"}
        await local.register_service(service("api", 81))
        assert "run `svcmesh reload`" in local.running.failures["check lost"]
        await local.reconfigure([])
        assert local.running.failures == {}

    play(tmp_path, story)


def test_deregistering_a_service_removes_its_checks(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        await local.register_service(service("web", 80, ttl("c1", "web"), ttl("c2", "web")))
        await local.register_check(ttl("node"))
        assert set(published.statuses) == persisted_check_ids(data_dir) == {"c1", "c2", "node"}
        await local.deregister_service("web")
        assert set(published.statuses) == persisted_check_ids(data_dir) == {"node"}

    play(tmp_path, story)


async def test_a_new_service_is_published_after_its_checks(tmp_path: Path) -> None:
    order: list[str] = []

    class Ordered(Published):
        def put_own(self, body: Body) -> None:
            super().put_own(body)
            assert isinstance(body, (ServiceRecord, CheckRecord))
            order.append(body.id)

        def delete_own(self, kind: Kind, record_id: str, *, crash: str = "") -> None:
            super().delete_own(kind, record_id)
            order.append(f"no {record_id}")

    data_dir = DataDir(None)
    local = local_state(data_dir, Ordered())
    await local.register_service(service("web", 80, ttl("c", "web")))
    assert order == ["c", "web"]
    # An existing check gets the service's new tags only when it is published again.
    await local.register_service(ServiceDefinition(ServiceRecord("web", "web", ("v2",))))
    assert order == ["c", "web", "web"]
    assert local.running.check_record("c").service_tags == ()
    # Other agents receive the changes in this order, and may see only the first ones.
    order.clear()
    await local.register_service(service("web", 80, ttl("new", "web")), replaces_checks=True)
    assert order == ["new", "web", "no c"]
    await local.close()


def test_reloading_keeps_the_state_of_configured_checks(tmp_path: Path) -> None:
    async def story(local: LocalState, published: Published, data_dir: DataDir) -> None:
        web = service("web", 80, ttl("c", "web"))
        local.load(PersistedState(), [web], [ttl("node"), ttl("gone")])
        await local.report("c", HealthStatus.PASSING, "fine")
        await local.register_check(ttl("http"))
        await local.reconfigure([web], [ttl("node"), ttl("new", "web")])
        assert published.statuses == {
            "c": "passing",
            "node": "critical",
            "new": "critical",
            "http": "critical",
        }
        # Configured checks are not persisted, because their files are read again.
        assert persisted_check_ids(data_dir) == {"http"}
        with pytest.raises(ConfigError, match='ServiceID "nobody" does not exist'):
            await local.reconfigure([], [ttl("lost", "nobody")])
        assert "web" in published.ports

    play(tmp_path, story)


async def test_scripts_run_only_where_they_are_allowed(tmp_path: Path) -> None:
    script = CheckDefinition("s", "s", ScriptProbe(("/bin/true",)), interval_s=60, timeout_s=1)
    data_dir = DataDir(None)
    for policy in (
        ScriptPolicy(),
        ScriptPolicy(configured=True),
        ScriptPolicy(configured=True, registered=True),
    ):
        local = local_state(data_dir, Published(), policy)
        if policy.registered:
            await local.register_check(script)
            await local.register_service(service("web", 80, script))
        else:
            with pytest.raises(ScriptsDisabledError):
                await local.register_check(script)
            with pytest.raises(ScriptsDisabledError):
                await local.register_service(service("web", 80, script))
            assert not local.running.services
        if policy.configured:
            await local.reconfigure([], [script])
        else:
            with pytest.raises(ConfigError, match="Scripts are disabled on this agent"):
                await local.reconfigure([], [script])
        await local.close()
    # The check from the file has replaced the saved one.
    later = Published()
    local_state(data_dir, later).load(load_persisted(data_dir), [])
    assert later.statuses == {}


def test_registration_and_deregistration_are_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", logger="agent.services")

    async def scenario() -> None:
        data_dir = DataDir(tmp_path, journaled=REGISTRATIONS)
        local = local_state(data_dir, Published())
        await local.register_service(service("web", 80))
        await local.register_service(service("web", 81))
        await local.register_service(service("bad name", 82))
        await local.deregister_service("web")
        await local.close()
        data_dir.close()

    asyncio.run(scenario())
    assert caplog.messages == [
        "registered: service=web",
        "registered: service=bad name",
        'Service name "bad name" will not be discoverable via DNS due to invalid characters. '
        "Valid characters include all alpha-numerics and dashes.",
        "deregistered: service=web",
    ]
