"""The service metadata of instances in another datacenter."""

import asyncio

import pytest

from dnsserver import PendingLookup
from svcmesh.catalog.records import Kind, NamedPort, ServiceRecord
from svcmesh.dns import remote_codec
from svcmesh.dns.remote_codec import LookupPort
from svcmesh.routing.remote import RemoteName
from tests.support.virtual import in_virtual_time
from tests.svcmesh.dns.outages import UNREACHABLE, World
from tests.svcmesh.net.rpc.wire import received

WEB = RemoteName("dc2", "web", None)
UNWATCHED_S = 150
"""An unused name is no longer watched after this long."""


def register(world, **meta):
    ports = (NamedPort("http", 80, True),)
    record = ServiceRecord("web-1", "web", (), 80, meta=meta, ports=ports)
    world.there.put(Kind.SERVICE, record.id, record)


async def metas(world, name):
    """Return the metadata of each instance and of its node, or the failure."""
    found = world.names.find_service(name)
    found = await found.fetch() if isinstance(found, PendingLookup) else found
    if found is UNREACHABLE:
        return found
    return [(one.meta, one.node.meta) for one in found.instances()]


@in_virtual_time
@pytest.mark.parametrize("port", [None, "http"])
async def test_metadata_is_sent_only_on_request_and_stays_apart_from_the_nodes(port):
    world, name = World(), WEB._replace(port=port)
    for value in "1", "2":
        register(world, k=value)
        await asyncio.sleep(1)
        assert await metas(world, name._replace(wants_meta=True)) == [({"k": value}, {"k": "v"})]
        assert await metas(world, name) == [(None, {"k": "v"})]


@in_virtual_time
async def test_result_with_too_much_metadata_has_none_and_is_logged_once(monkeypatch, caplog):
    monkeypatch.setattr(remote_codec, "META_CHARS_MAX", len("service meta:k") + 1)
    world = World()
    for value, expected in ("1", {"k": "1"}), ("22", None), ("333", None):
        register(world, k=value)
        await asyncio.sleep(1)
        assert await metas(world, WEB._replace(wants_meta=True)) == [(expected, {"k": "v"})]
    assert caplog.text.count("instances of web without their metadata") == 1


@in_virtual_time
@pytest.mark.parametrize("wants_meta", [False, True])
@pytest.mark.parametrize("before", [None, 0, 1])
@pytest.mark.parametrize("after", [0, 2])
async def test_lookups_with_and_without_metadata_share_the_latest_result(wants_meta, before, after):
    world, name = World(), WEB._replace(wants_meta=wants_meta)
    if before is not None:
        world.there.check("passing" if before else "critical")
        assert len(await metas(world, name)) == before
        await asyncio.sleep(UNWATCHED_S)
    world.there.service("web-2")
    world.there.check("passing")
    await metas(world, WEB._replace(wants_meta=not wants_meta))
    if not after:
        world.there.check("critical")
        world.there.put(Kind.SERVICE, "web-2", None)
    await asyncio.sleep(1)
    assert len(world.names.previous(name) or ()) == after
    await world.fail()
    found, last = await metas(world, name), world.names.last_known(name)
    if after:
        assert len(found) == len(last.instances) == after
    else:
        assert (found, last) == (UNREACHABLE, None)


@in_virtual_time
async def test_last_result_keeps_its_metadata_if_dns_has_seen_no_other_instances():
    world, name = World(), WEB._replace(wants_meta=True)
    await metas(world, name)
    register(world, k="1")
    await asyncio.sleep(UNWATCHED_S)
    await metas(world, WEB)
    await world.fail()
    assert await metas(world, name) == [({"k": "1"}, {"k": "v"})]


def test_named_port_keeps_its_position_for_older_servers():
    lookup = LookupPort("web", None, "", 0, port="http", wants_meta=True)
    assert received(lookup.body())[7:] == [False, "http", True]
