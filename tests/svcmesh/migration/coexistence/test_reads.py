"""Reads through Consul, and the detection of lost datacenters when they fail."""

import asyncio
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from svcmesh.cluster.wan.calls.outages import PROBE_SERVICE, DatacenterOutages
from svcmesh.cluster.wan.errors import RejectedError, UnreachableError
from svcmesh.dns.remote_codec import LookupService
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.migration.coexistence.reads import CoexistenceCalls, ConsulReads
from tests.support.builders import new_consul_servers
from tests.support.virtual import in_virtual_time
from tests.svcmesh.migration.coexistence.consul import consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker, fine

DATACENTERS = ["dc1", "dc2", "dc3"]


class Agent:
    """An agent in dc1, whose reads of the datacenters in `failing` fail after `failure_s`."""

    def __init__(self, failing, failure_s):
        self.failing, self.failure_s = failing, failure_s
        self.rejecting = []
        self.active_store = FakeTracker()
        reads = ConsulReads("dc1", {}, self.active_store, str, Random())
        rpc = SimpleNamespace(round_trip_s=lambda _: 0.0, is_silent=lambda _: False)
        calls = CoexistenceCalls(rpc, reads, {LookupService.METHOD: self._read})
        probe = LookupService(PROBE_SERVICE, None, "", 0.0)
        self.outages = DatacenterOutages(calls, probe, "lookups")

    async def _read(self, datacenter, _):
        if datacenter in self.rejecting:
            raise RejectedError
        if datacenter in self.failing:
            await asyncio.sleep(self.failure_s)
            raise UnreachableError

    async def look_up(self, datacenter):
        with suppress(UnreachableError):
            await self.outages.call(datacenter, LookupService("web", None, "", 0.0), timeout_s=3)

    def lost(self):
        return [name for name in DATACENTERS if self.outages.is_lost(name)]


@in_virtual_time
@pytest.mark.parametrize("failure_s", [0.01, 7])
@pytest.mark.parametrize(
    ("failing", "lost"), [(DATACENTERS, ["dc1"]), (["dc2", "dc3"], ["dc2", "dc3"])]
)
async def test_remote_datacenter_is_lost_only_while_local_consul_servers_respond(
    failing, lost, failure_s, caplog
):
    agent = Agent(failing, failure_s)
    await asyncio.gather(agent.look_up("dc2"), agent.look_up("dc3"), asyncio.sleep(7))
    assert agent.lost() == lost
    await asyncio.sleep(30)
    assert (agent.lost(), len(caplog.records)) == (lost, len(lost))

    agent.failing = []
    await asyncio.sleep(5)
    assert (agent.lost(), len(asyncio.all_tasks())) == ([], 1)


@in_virtual_time
async def test_cutover_ends_the_probes_of_the_local_datacenter(caplog):
    agent = Agent(["dc1"], failure_s=1)
    await agent.look_up("dc1")
    agent.active_store.become(ActiveStore.SVCMESH)
    await asyncio.sleep(10)
    assert (agent.lost(), caplog.messages, len(asyncio.all_tasks())) == ([], [], 1)


@in_virtual_time
async def test_local_consul_servers_that_deny_the_probe_still_count_as_responding():
    agent = Agent(["dc2"], failure_s=0.01)
    agent.rejecting = ["dc1"]
    await agent.look_up("dc2")
    await asyncio.sleep(5)
    assert agent.lost() == ["dc2"]


@pytest.mark.parametrize(
    ("store", "datacenter", "marker"),
    [
        (ActiveStore.CONSUL, "dc1", "1"),
        (ActiveStore.CONSUL, "dc2", "1"),
        (ActiveStore.SVCMESH, "dc1", "1"),
        (ActiveStore.SVCMESH, "dc2", "dc=dc2"),
    ],
)
async def test_read_names_the_datacenter_only_if_it_is_sent_to_another(store, datacenter, marker):
    async with consul(fine) as server:
        client = new_consul_servers([server.address], Random())
        servers = {"dc1": client, "dc2": client}
        reads = ConsulReads("dc1", servers, FakeTracker(store), str, Random())
        await reads.read(datacenter, "/v1/health/service/web")
        client.close()
    assert server.requests[0].headers["x-svcmesh-guest"] == marker
