"""How definitions from configuration files combine with registrations from the API."""

from asyncio import sleep

import pytest
from msgspec.structs import replace

from svcmesh.errors import (
    ConfigError,
)
from svcmesh.services import local as local_module
from svcmesh.services.definitions.checks import Alias
from svcmesh.services.persistence import load_creations
from svcmesh.services.probes.script import ScriptProbe
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, check
from tests.svcmesh.services.host import defined, settle
from tests.svcmesh.services.world import persisted_check_ids, service, ttl

WEB = service("web", 80, ttl("c", "web"))


def owners(host):
    return {record.id: record.service_id for record in host.checks.values()}


@pytest.mark.parametrize(
    ("invalid", "error"),
    [
        (ttl("x", "web"), '"web" does not exist'),
        (check("x", ScriptProbe(("true",))), "Scripts are disabled"),
    ],
)
@in_virtual_time
async def test_rejected_reload_changes_nothing(host, invalid, error):
    with pytest.raises(ConfigError, match=error):
        await host.start([WEB]).reconfigure([service("db", 1)], [invalid])
    assert ([*host.services], owners(host)) == (["web"], {"c": "web"})


@in_virtual_time
async def test_file_cannot_take_the_check_id_of_a_registered_service(host):
    local = host.start()
    await local.register_service(WEB)
    await local.reconfigure([service("db", 1, ttl("c", "db"))], [ttl("c")])
    assert owners(host) == {"c": "web", "c:db": "db", "c:node": ""}


@pytest.mark.parametrize(("owner", "status"), [("web", PASSING), ("db", CRITICAL)])
@in_virtual_time
async def test_check_keeps_its_status_unless_it_moves_to_another_service(host, owner, status):
    local = host.start([WEB])
    await local.report("c", PASSING, "")
    await local.reconfigure([service("web", 80), service("db", 1)], [ttl("c", owner)])
    assert (owners(host), host.statuses) == ({"c": owner}, {"c": status})
    await local.deregister_service("web")
    assert ("c" in host.checks) is (owner == "db")


@in_virtual_time
async def test_file_can_add_a_check_to_a_registered_service(host):
    await host.start().register_service(service("web", 80))
    await host.stop()
    host.start([], [ttl("c", "web")])
    assert ([*host.services], owners(host)) == (["web"], {"c": "web"})


@in_virtual_time
async def test_file_takes_over_registrations_and_leaves_nothing_when_it_is_removed(host):
    local = host.start()
    await local.register_service(WEB)
    await local.register_check(ttl("disk"))
    await local.reconfigure([WEB], [ttl("disk")])
    for check_id in ("c", "disk"):
        await local.report(check_id, PASSING, "")
    assert host.saved.services == host.saved.checks == []
    await local.reconfigure([])
    await settle()
    assert host.services == host.checks == {}
    assert host.saved.last_states == load_creations(host.disk) == []


@in_virtual_time
async def test_registration_outlasts_the_file_that_first_defined_it(host):
    local = host.start([WEB])
    await local.register_service(WEB)
    await local.reconfigure([])
    assert ([*host.services], owners(host)) == (["web"], {"c": "web"})


@in_virtual_time
async def test_deregistered_instance_no_longer_counts_as_configured(host):
    local = host.start([WEB])
    await local.deregister_service("web")
    assert local.running.configured_services == local.running.configured_checks == set()


@in_virtual_time
async def test_reload_pauses_after_each_change_and_swaps_an_instance_in_one(host, monkeypatch):
    async def observe(steps):
        seen.extend({*host.services, *host.checks} for _ in steps)

    seen = []
    monkeypatch.setattr(local_module, "run_sliced", observe)
    local = host.start([defined("db"), defined(ID="web-1")], [ttl("old")])
    await local.reconfigure([defined(ID="web-2")], [ttl("new")])
    assert seen == [
        {"web-1", "old"},
        {"web-1", "old", "new"},
        {"web-2", "old", "new"},
        {"web-2", "new"},
    ]


@pytest.mark.parametrize(
    ("old", "names", "new"),
    [
        (ttl("c", "web"), "db web", [ttl("ready")]),
        (ttl("c", "web"), "db web", [ttl("c")]),
        (ttl("c", "web"), "web", [replace(ttl("c"), status=PASSING), ttl("d", "web")]),
        (ttl("c"), "web", [ttl("c", "web")]),
        (ttl("c"), "db web", [ttl("renamed")]),
        (ttl("c", "web"), "db web", [ttl("c", "web"), check("alias", Alias("web"))]),
    ],
)
@in_virtual_time
async def test_instance_that_ends_up_critical_passes_at_no_step_of_a_reload(
    host, monkeypatch, old, names, new
):
    async def observe(steps):
        for _ in steps:
            failing = {one.service_id for one in host.checks.values() if one.status == CRITICAL}
            assert "" in failing or failing == host.services.keys()

    monkeypatch.setattr(local_module, "run_sliced", observe)
    local = host.start([defined("web")], [old])
    await local.reconfigure(map(defined, names.split()), new)
    assert owners(host) == {one.id: one.service_id for one in new}


@in_virtual_time
async def test_node_alias_of_a_new_service_fails_at_no_step_of_a_reload(host, monkeypatch):
    async def observe(steps):
        for _ in steps:
            await sleep(0.01)
            assert CRITICAL not in host.statuses.values()

    monkeypatch.setattr(local_module, "run_sliced", observe)
    local = host.start([defined("web")])
    await local.reconfigure([defined("web"), defined("vpn")], [check("alias", Alias("vpn"))])
    assert host.statuses == {"alias": PASSING}


@pytest.mark.parametrize(
    "lose",
    [
        lambda local: local.deregister_service("web"),
        lambda local: local.register_service(defined("web"), replaces_checks=True),
        lambda local: local.deregister_check("c"),
        lambda _: sleep(100),
    ],
    ids=["deregistration", "replaced checks", "removed check", "critical for too long"],
)
@in_virtual_time
async def test_lost_check_from_a_file_is_a_failure_while_its_service_is_registered(host, lose):
    local, checks = host.start(), [replace(ttl("c", "web"), deregister_after_s=90)]
    await local.register_service(defined("web"))
    await local.reconfigure([], checks)
    await lose(local)
    await local.register_service(defined("web"))
    assert "run `svcmesh reload`" in local.running.failures["check c"]
    await local.deregister_service("web")
    assert local.running.failures == {}
    await local.register_service(defined("web"))
    await local.reconfigure([], checks)
    assert (local.running.failures, owners(host)) == ({}, {"c": "web"})


@in_virtual_time
async def test_check_that_a_reload_removes_is_never_a_failure(host, monkeypatch):
    async def observe(steps):
        assert not any(local.running.failures for _ in steps)

    monkeypatch.setattr(local_module, "run_sliced", observe)
    local = host.start([WEB])
    await local.reconfigure([defined("web")], [ttl("new", "web")])
    assert local.running.failures == {}


@in_virtual_time
async def test_edited_node_check_follows_the_new_services_that_it_may_refer_to(host, monkeypatch):
    async def observe(steps):
        seen.extend(([*host.services], host.checks["c"].notes) for _ in steps)

    seen = []
    monkeypatch.setattr(local_module, "run_sliced", observe)
    await host.start([], [ttl("c")]).reconfigure([defined("db")], [replace(ttl("c"), notes="new")])
    assert seen == [(["db"], ""), (["db"], "new")]


@pytest.mark.parametrize("in_file", [True, False])
@in_virtual_time
async def test_reload_gives_registered_checks_the_new_name_and_tags_but_no_new_ttl(host, in_file):
    local = host.start([defined("web")])
    await local.register_check(ttl("c", "web"))
    await local.report("c", PASSING, "")
    await local.set_maintenance("web", "repair")
    await sleep(40)
    renamed = defined("shop", ID="web", Tags=["v2"])
    if not in_file:
        await local.register_service(renamed)
    await local.reconfigure([renamed] if in_file else [])
    records = [*host.checks.values(), *map(local.running.check_record, host.checks)]
    assert [(one.service_name, one.service_tags) for one in records] == [("shop", ("v2",))] * 4
    assert host.statuses["c"] == PASSING
    await sleep(21)
    assert host.statuses["c"] == CRITICAL


@pytest.mark.parametrize(
    "repair",
    [lambda local: local.register_service(WEB), lambda local: local.reconfigure([])],
    ids=["registration", "reload"],
)
@in_virtual_time
async def test_check_without_its_service_is_a_failure_until_it_is_repaired(host, repair):
    local = host.start([], WEB.checks)
    assert local.running.failures == {"check c": "has no service web"}
    await repair(local)
    assert local.running.failures == {}


@pytest.mark.parametrize(
    ("services", "losses", "published", "saved"),
    [
        ([service("web", 80)], [], {"c"}, {"c"}),
        ([], [], set(), set()),
        ([], ["a file was unreadable"], set(), {"c"}),
    ],
)
@in_virtual_time
async def test_registered_check_is_deleted_only_if_its_service_is_certainly_gone(
    host, services, losses, published, saved
):
    await host.start([service("web", 80)]).register_check(ttl("c", "web"))
    await host.stop()
    host.disk.losses = losses
    host.start(services)
    await settle()
    assert (host.checks.keys(), persisted_check_ids(host.disk)) == (published, saved)
