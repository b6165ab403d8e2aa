"""A server shares a result among equal permissions, and sends differences from recent ones."""

import asyncio
from random import Random

import pytest

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource, Rule
from svcmesh.catalog.readiness import Sync
from svcmesh.catalog.records import Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.dns import remote_codec, remote_methods, sent_results
from svcmesh.dns.remote_codec import FoundInstances, LookupService, digest_of
from svcmesh.dns.remote_differences import fetch_by_difference
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.token_context import CALLER, TOKEN
from tests.support.builders import new_remote_dns_endpoint
from tests.support.virtual import in_virtual_time
from tests.svcmesh.dns.remote_datacenter import RemoteDatacenter
from tests.svcmesh.dns.tokens import Tokens


def reader_of(node_prefix):
    prefixes = (Resource.SERVICE, ""), (Resource.NODE, node_prefix)
    return Authorizer([Rule(resource, name, True, AccessLevel.READ) for resource, name in prefixes])


class Source(RemoteDatacenter):
    """A datacenter with ACLs, in which `db` runs on the nodes a1, a2 and b1."""

    def __init__(self):
        super().__init__()
        self.tokens = Tokens(all=EVERYTHING, a=reader_of("a"), also_a=reader_of("a"))
        self.restart()
        for node in "a1", "a2", "b1":
            self.add(node)

    def restart(self):
        self.names = new_remote_dns_endpoint(
            self.view, self.readiness, rng=Random(1), resolver=self.tokens
        )

    def add(self, node):
        owner = ExternalNode(node)
        self.view.apply(
            RecordChanged(owner, Kind.NODE, "", None, NodeRecord(node, "10.0.0.2", "dc2")),
            RecordChanged(owner, Kind.SERVICE, "db", None, ServiceRecord("db", "db", (), 80)),
        )


class Watcher:
    """A server of another datacenter."""

    def __init__(self, source, token="all", name="db", address=""):
        self._source, self._token, self._name, self._address = source, token, name, address
        self.found = FoundInstances("", [])
        self.got_difference = False

    async def fetch(self, wait_s=0):
        """Update the result, and return the names of its nodes."""
        old = self.found
        lookup = LookupService(self._name, None, old.version, wait_s, digest=digest_of(old))
        found = await fetch_by_difference(self.send, lookup, old)
        self.found = old if found.is_unchanged else found
        return " ".join(sorted(node[0] for node, *_ in self.found.instances))

    async def send(self, lookup):
        TOKEN.set(self._token)
        CALLER.set(self._address)
        response = await self._source.call("dc2", lookup, timeout_s=33)
        self.got_difference = response.difference is not None
        return response


@in_virtual_time
async def test_result_is_built_once_for_each_change_and_set_of_permissions(monkeypatch):
    packed, pack = [], remote_codec.pack_instance
    monkeypatch.setattr(remote_codec, "pack_instance", lambda one: packed.append(one) or pack(one))
    source = Source()
    watchers = [Watcher(source, token, address=token) for token in ("all", "a", "also_a")]
    assert [await one.fetch() for one in watchers] == ["a1 a2 b1", "a1 a2", "a1 a2"]
    assert len(packed) == 3 + 2
    packed.clear()
    asyncio.get_running_loop().call_later(1, source.add, "a3")
    found = await asyncio.gather(*(one.fetch(30) for one in watchers))
    assert found == ["a1 a2 a3 b1", "a1 a2 a3", "a1 a2 a3"]
    assert len(packed) == 4 + 3
    assert all(one.got_difference for one in watchers)


@in_virtual_time
async def test_narrowed_token_gets_no_difference_from_a_result_that_it_may_no_longer_read():
    source = Source()
    source.tokens["changing"] = EVERYTHING
    other, narrowed = Watcher(source), Watcher(source, "changing")
    assert await other.fetch() == await narrowed.fetch() == "a1 a2 b1"
    source.tokens["changing"] = reader_of("a")
    source.add("b2")
    assert (await other.fetch(), other.got_difference) == ("a1 a2 b1 b2", True)
    assert (await narrowed.fetch(), narrowed.got_difference) == ("a1 a2", False)
    del source.tokens["changing"]
    assert await narrowed.fetch() == ""


@in_virtual_time
async def test_suspicion_arrives_as_a_difference():
    watcher = Watcher(source := Source())
    await watcher.fetch()
    for suspects in ["a1"], []:
        source.view.suspects.update("a1", is_suspected=bool(suspects))
        await watcher.fetch()
        assert (watcher.found.suspects, watcher.got_difference) == (suspects, True)


@in_virtual_time
async def test_caller_that_does_not_ask_for_a_difference_gets_the_whole_result():
    watcher = Watcher(source := Source())
    await watcher.fetch()
    source.add("a3")
    found = await watcher.send(LookupService("db", None, "", 0, digest=digest_of(watcher.found)))
    assert (len(found.instances), found.difference) == (4, None)


@in_virtual_time
@pytest.mark.parametrize(("late_s", "is_kept"), [(9, True), (11, False)])
async def test_replaced_result_is_kept_briefly_for_a_caller_that_is_behind(late_s, is_kept):
    source = Source()
    near, distant = Watcher(source), Watcher(source)
    await distant.fetch()
    for node in "c1", "c2":
        source.add(node)
        await near.fetch()
    await asyncio.sleep(late_s)
    assert (await distant.fetch(), distant.got_difference) == ("a1 a2 b1 c1 c2", is_kept)


@in_virtual_time
@pytest.mark.parametrize("is_watched", [True, False])
async def test_current_result_is_kept_only_while_it_is_watched(is_watched):
    watcher = Watcher(source := Source())
    await watcher.fetch()
    for _ in range(2):
        await (watcher.fetch(25) if is_watched else asyncio.sleep(25))
    await asyncio.sleep(11)
    source.add("c1")
    assert (await watcher.fetch(), watcher.got_difference) == ("a1 a2 b1 c1", is_watched)


@in_virtual_time
async def test_restarted_server_sends_the_whole_result_once():
    watcher = Watcher(source := Source())
    await watcher.fetch()
    source.restart()
    source.add("c1")
    assert (await watcher.fetch(), watcher.got_difference) == ("a1 a2 b1 c1", False)
    source.add("c2")
    assert (await watcher.fetch(), watcher.got_difference) == ("a1 a2 b1 c1 c2", True)


@in_virtual_time
@pytest.mark.parametrize(
    ("limit", "value", "is_kept"),
    [
        ("KEPT_RESULTS_MAX", 1, False),
        ("KEPT_RESULTS_MAX", 2, True),
        ("KEPT_INSTANCES_MAX", 4, False),
        ("KEPT_INSTANCES_MAX", 5, True),
    ],
)
async def test_only_other_current_results_evict_one(limit, value, is_kept, monkeypatch):
    monkeypatch.setattr(sent_results, limit, value)
    watcher = Watcher(source := Source())
    await watcher.fetch()
    for number in range(5):
        source.service("web-2", tags=(f"v{number}",))
        await Watcher(source, name="web").fetch()
        await Watcher(source, name=f"unknown{number}").fetch()
    source.add("c1")
    assert (await watcher.fetch(), watcher.got_difference) == ("a1 a2 b1 c1", is_kept)


@in_virtual_time
async def test_callers_get_their_own_subsets_of_a_large_service_which_evict_nothing(monkeypatch):
    for module in remote_methods, sent_results:
        monkeypatch.setattr(module, "INSTANCES_MAX", 10)
    monkeypatch.setattr(sent_results, "KEPT_RESULTS_MAX", 1)
    small = Watcher(source := Source(), name="web")
    await small.fetch()
    for number in range(100):
        source.add(f"c{number}")
    first, second = await asyncio.gather(*(Watcher(source, address=one).fetch() for one in "xy"))
    assert await Watcher(source, address="x").fetch() == first != second
    source.service("web-2")
    assert (await small.fetch(), small.got_difference) == ("n1 n1", True)


@in_virtual_time
async def test_server_that_is_syncing_does_not_send_a_kept_result():
    watcher = Watcher(source := Source())
    await watcher.fetch()
    source.readiness.change(Sync.SYNCING)
    with pytest.raises(RpcError):
        await watcher.fetch()
