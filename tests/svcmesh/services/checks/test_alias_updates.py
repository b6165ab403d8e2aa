"""An alias check follows every change of its target."""

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import (
    CheckRecord,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.services.checks.alias import CatalogNodes
from svcmesh.services.definitions.checks import Alias
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, WARNING, check
from tests.svcmesh.services.host import PROBE_S, defined, settle
from tests.svcmesh.services.world import ttl


def alias(target, node="", *, check_id="alias", owner="proxy"):
    return check(check_id, Alias(target, node), service_id=owner)


def start(host, *checks):
    return host.start([defined(name) for name in ("proxy", "web", "db")], checks)


async def status(host):
    await settle()
    return host.statuses["alias"]


@pytest.mark.parametrize("node", ["", "NODE"])
@pytest.mark.parametrize("owner", ["web", ""])
@in_virtual_time
async def test_alias_follows_the_checks_of_its_target_and_of_the_node(host, node, owner):
    local = start(host, alias("web", node), ttl("unrelated", "db"))
    assert await status(host) == PASSING
    await local.register_check(ttl("c", owner))
    assert await status(host) == CRITICAL
    await local.report("c", WARNING, "")
    assert await status(host) == WARNING
    await local.deregister_check("c")
    assert await status(host) == PASSING


@in_virtual_time
async def test_alias_is_critical_while_its_target_is_not_registered(host):
    local = start(host, alias("web"))
    assert await status(host) == PASSING
    await local.deregister_service("web")
    assert await status(host) == CRITICAL
    await local.register_service(defined("web"))
    assert await status(host) == PASSING


@pytest.mark.parametrize(
    "unlink",
    [
        lambda local: local.deregister_check("link"),
        lambda local: local.register_check(check("link", service_id="web")),
    ],
    ids=["removed", "replaced"],
)
@in_virtual_time
async def test_chain_of_aliases_is_followed_only_while_it_exists(host, unlink):
    local = start(host, alias("web"), ttl("c", "db"))
    assert await status(host) == PASSING
    await local.register_check(alias("db", check_id="link", owner="web"))
    assert await status(host) == CRITICAL
    await unlink(local)
    await asyncio.sleep(PROBE_S)
    assert await status(host) == PASSING


@in_virtual_time
async def test_alias_that_is_removed_before_its_update_does_not_block_the_others(host):
    local = start(host, alias("web", check_id="removed"), alias("web"))
    local.running.drop_check("removed")
    assert await status(host) == PASSING


@pytest.mark.parametrize(("target", "expected"), [("", PASSING), ("db", WARNING), ("x", CRITICAL)])
@in_virtual_time
async def test_remote_alias_follows_a_node_or_one_of_its_services(host, target, expected):
    start(host, alias(target, "far"))
    assert await status(host) == CRITICAL
    host.catalog.put_external("far", NodeRecord("far", "192.0.2.1", "dc1"))
    host.catalog.put_external("far", ServiceRecord("db", "db"))
    host.catalog.put_external("far", CheckRecord("c", "c", WARNING, service_id="db"))
    assert await status(host) == expected


@in_virtual_time
async def test_remote_alias_keeps_its_own_status_until_the_catalog_is_synced(host):
    start(host, alias("web", check_id="local"), replace(alias("", "far"), status=WARNING))
    readiness = Readiness(Sync.SYNCING)
    host.local.running.set_node_source(CatalogNodes(host.catalog.view, readiness, own_name="Node"))
    assert await status(host) == WARNING
    readiness.change(Sync.COMPLETE)
    assert await status(host) == CRITICAL


@pytest.mark.parametrize(
    ("change", "watches"),
    [
        (lambda local: local.register_service(defined("other")), 1),
        (lambda local: local.register_check(alias("web")), 0),
        (lambda local: local.deregister_check("alias"), 0),
    ],
    ids=["updated", "replaced", "removed"],
)
@in_virtual_time
async def test_remote_alias_holds_one_watch_at_most(host, change, watches):
    local = start(host, alias("", "far"))
    await settle()
    per_watch = host.catalog.view.watch_count
    await change(local)
    await settle()
    assert per_watch
    assert host.catalog.view.watch_count == watches * per_watch


@in_virtual_time
async def test_remote_alias_follows_a_new_source_of_nodes(host):
    local = start(host, alias("", "far"))
    assert await status(host) == CRITICAL
    local.running.set_node_source(Mock(own_name="Node", checks=lambda *_: []))
    assert await status(host) == PASSING
