"""What a registration through the API is checked against, and what it replaces."""

import asyncio
from unittest.mock import Mock

import pytest

from svcmesh.catalog.records import (
    RECORD_BYTES_MAX,
    Locality,
)
from svcmesh.errors import (
    ConfigError,
    NameReservedError,
    ScriptsDisabledError,
    UnknownCheckError,
    UnknownServiceError,
)
from svcmesh.services.checks.maintenance import maintenance_id
from svcmesh.services.definitions.checks import Alias, CheckDefinition
from svcmesh.services.persistence import service_plan
from svcmesh.services.probes.script import ScriptProbe
from svcmesh.services.validation import ScriptPolicy
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checks.tables import PASSING, check, ttl_check
from tests.svcmesh.services.host import defined, now_utc
from tests.svcmesh.services.world import persisted_check_ids, persisted_ports, service, ttl

WEB = service("web", 80, ttl("c", "web"))


async def register(local, definition):
    if isinstance(definition, CheckDefinition):
        await local.register_check(definition)
    else:
        await local.register_service(definition)


@pytest.mark.parametrize(
    ("definition", "error", "text"),
    [
        (service("k8s:db", 1), ConfigError, "reserved"),
        (service("db", 1, ttl("k8s:c", "db")), ConfigError, "reserved"),
        (ttl("k8s:c"), ConfigError, "reserved"),
        (defined("db", ID="web", Port=1), ConfigError, 'taken by the service "web"'),
        (ttl("c"), ConfigError, 'a check of the service "web"'),
        (ttl("disk", "web"), ConfigError, "a check of the node"),
        (ttl("x", "db"), UnknownServiceError, "db"),
        (check("x", ScriptProbe(("true",))), ScriptsDisabledError, "remote calls"),
        # This check fits in a record only until it has output.
        (check("x", notes="n" * (RECORD_BYTES_MAX - 1000)), ConfigError, "a check "),
    ],
)
@in_virtual_time
async def test_rejected_registration_changes_nothing(host, definition, error, text):
    local = host.start(
        [WEB], [ttl("disk")], reserved_id_prefix="k8s:", scripts=ScriptPolicy(configured=True)
    )
    await local.register_check(ttl("allowed"))
    before = host.services, host.checks, host.saved
    with pytest.raises(error, match=text):
        await register(local, definition)
    assert (host.services, host.checks, host.saved) == before


@pytest.mark.parametrize("definition", [WEB, ttl("disk")])
@in_virtual_time
async def test_agent_whose_name_is_taken_accepts_no_registration(host, definition):
    local = host.start()
    host.catalog.lost_identity = Mock(holder="another agent")
    with pytest.raises(NameReservedError):
        await register(local, definition)


@in_virtual_time
async def test_full_host_accepts_replacements_and_status_changes_only(host):
    local = host.start([WEB])
    host.catalog.admission.set_budgets(host_bytes=1, external_bytes=1)
    with_other_check = service("web", 80, ttl("d", "web"))
    for growth in (service("db", 1), ttl("disk"), with_other_check):
        with pytest.raises(ConfigError, match="limit"):
            await register(local, growth)
    await local.register_service(WEB)
    await local.register_service(with_other_check, replaces_checks=True)
    await local.register_service(defined(Tags=["DOWN"]), is_status_change=True)
    assert (host.services["web"].tags, [*host.checks]) == (("DOWN",), ["d"])


@pytest.mark.parametrize(("replaces_checks", "kept"), [(True, {"c"}), (False, {"c", "old"})])
@in_virtual_time
async def test_other_checks_are_replaced_on_request_but_maintenance_stays(
    host, replaces_checks, kept
):
    local = host.start()
    await local.register_service(service("web", 80, ttl("c", "web"), ttl("old", "web")))
    await local.set_maintenance("web", "upgrade")
    await local.register_service(WEB, replaces_checks=replaces_checks)
    assert host.checks.keys() == persisted_check_ids(host.disk) == {*kept, maintenance_id("web")}


@in_virtual_time
async def test_deregistration_frees_the_check_id_and_the_sidecar_port(host):
    local = host.start(sidecar_ports=range(7, 8))
    for name in ("web", "db"):
        fields = {"Check": {"CheckID": "c", "TTL": "1m"}, "Connect": {"SidecarService": {}}}
        await local.register_service(defined(name, **fields))
        assert host.services[f"{name}-sidecar-proxy"].port == 7
        await local.deregister_service(name)
        assert host.saved.services == host.saved.checks == []


@in_virtual_time
async def test_check_can_be_deregistered_repeatedly_and_concurrently(host):
    local = host.start()
    await local.register_check(ttl("c"))
    await asyncio.gather(local.deregister_check("c"), local.deregister_check("c"))
    await local.deregister_check("c")
    assert (host.checks, host.saved.checks) == ({}, [])


@in_virtual_time
async def test_check_waits_for_a_registration_of_its_service_that_is_in_progress(host):
    local = host.start()
    await asyncio.gather(local.register_service(WEB), local.register_check(ttl("d", "web")))
    assert host.checks.keys() == {"c", "d"}


@in_virtual_time
async def test_check_is_not_published_if_a_reload_removes_its_service_meanwhile(host):
    local = host.start([service("web", 80)])
    await asyncio.gather(local.register_check(ttl("c", "web")), local.reconfigure([]))
    assert host.checks == {}


@pytest.mark.parametrize("check_id", ["tcp", "unknown"])
@in_virtual_time
async def test_heartbeat_requires_a_ttl_check(host, check_id):
    with pytest.raises(UnknownCheckError):
        await host.start([], [check("tcp")]).report(check_id, PASSING, "")


@in_virtual_time
async def test_service_that_stays_critical_is_deregistered_durably(host):
    expiring = ttl_check(service_id="web", deregister_after_s=5.0)
    await host.start().register_service(service("web", 80, expiring))
    await asyncio.sleep(6)
    assert host.services == persisted_ports(host.disk) == {}


@in_virtual_time
async def test_records_inherit_from_their_service_and_their_agent(host):
    web, db = defined(Tags=["v1"]), defined("db", Locality={"Region": "own"})
    local = host.start([web, db], [ttl("c", "web")], locality=Locality("default", ""))
    assert (host.checks["c"].service_name, host.checks["c"].service_tags) == ("web", ("v1",))
    assert [host.services[name].locality.region for name in ("web", "db")] == ["default", "own"]
    assert (local.running.owner("web"), local.running.owner("other")) == (web.record, None)


@in_virtual_time
async def test_check_cannot_replace_the_health_that_gossip_reports(host):
    local = host.start([defined("serfHealth")], [ttl("serfHealth"), ttl("serfHealth:local")])
    assert host.checks.keys() == {"serfHealth:local", "serfHealth:local:local"}
    await local.deregister_check("serfHealth")
    assert ([*host.services], [*host.checks]) == (["serfHealth"], ["serfHealth:local:local"])


@in_virtual_time
async def test_stopped_agent_probes_publishes_and_writes_nothing(host):
    local = host.start([WEB], [check("tcp"), check("alias", Alias(node="far"))])
    await local.set_maintenance("", "upgrade", ends_utc=now_utc() + 5)
    await local.deregister_service("web", failure="killed")
    await host.stop()
    assert (asyncio.all_tasks(), host.catalog.view.watch_count) == ({asyncio.current_task()}, 0)
    before = host.probes, host.checks, host.disk.writes
    await asyncio.sleep(3600)
    assert (host.probes, host.checks, host.disk.writes) == before


@in_virtual_time
async def test_empty_fields_that_an_earlier_release_saved_count_as_omitted(host):
    [name] = service_plan("web", None)
    host.disk.commit({name: b'{"ID": "web", "Name": "web", "Tags": [], "Meta": {}}'})
    host.start()
    assert host.services["web"].given_empty is None
