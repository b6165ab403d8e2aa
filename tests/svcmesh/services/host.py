"""One agent's services and checks, with a real catalog, for tests that run in virtual time."""

import asyncio
from random import Random
from types import SimpleNamespace

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import CheckRecord, HealthStatus, ServiceRecord
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.threads import WorkerThread
from svcmesh.services import last_states, local, sidecars
from svcmesh.services.definitions.services import parse_service_definition
from svcmesh.services.persistence import REGISTRATIONS, load_persisted
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.probes.tcp import TcpProbe
from tests.support.builders import new_local_state

WRITE_S = 0.01
PROBE_S = 0.5


def now_utc():
    return 1_800_000_000 + asyncio.get_running_loop().time()


def defined(name="web", **fields):
    """Return a service definition, given the fields of a registration request."""
    return parse_service_definition({"Name": name, **fields}, where="", strict=True)


def new_catalog():
    node = LocalNode(
        name="Node", id="id", datacenter="dc1", epoch=1, index_start=1, expects_peers=False
    )
    return Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)


async def settle():
    """Wait for background writes and alias checks, but not for any timer."""
    await asyncio.sleep(10 * WRITE_S)


class Disk(DataDir):
    """A data directory in memory."""

    is_full = False
    writes = 0

    def commit(self, changes):
        self.writes += bool(changes)
        if self.is_full:
            raise StorageError("No space left on device")
        super().commit(changes)


class Host:
    """Runs the agent. Writes take `WRITE_S`, and TCP probes pass after `PROBE_S`."""

    def __init__(self, monkeypatch):
        self.disk = Disk(None, journaled=REGISTRATIONS)
        self.boot_id = "first boot"
        self.probes = 0
        self.results = {}
        """The status of TCP probes that do not pass, by address."""
        monkeypatch.setattr(WorkerThread, "run", self._write)
        monkeypatch.setattr(TcpProbe, "probe", lambda probe, _: self._probe(probe))
        monkeypatch.setattr(sidecars, "is_port_in_use", lambda *_: False)
        monkeypatch.setattr(last_states, "boot_id", lambda: self.boot_id)
        for module in (local, last_states):
            monkeypatch.setattr(module, "time", SimpleNamespace(time=now_utc))

    async def _write(self, call):
        await asyncio.sleep(WRITE_S)
        return call()

    async def _probe(self, probe):
        self.probes += 1
        await asyncio.sleep(PROBE_S)
        return ProbeResult(self.results.get(probe.address, HealthStatus.PASSING), "connected")

    def start(self, services=(), checks=(), **settings):
        """Start with the given definitions from configuration files, and return `LocalState`."""
        self.catalog, self._committer = new_catalog(), GroupCommitter(self.disk)
        settings = local.LocalSettings("Node", **settings)
        self.local = new_local_state(self._committer, self.catalog, settings, rng=Random(1))
        self.local.load(self.saved, services, checks)
        return self.local

    async def stop(self):
        await self.local.close()
        await self.catalog.close()

    async def crash(self):
        """Stop, and lose everything that has not been written yet."""
        self._committer.data_dir = DataDir(None)
        await self.stop()

    @property
    def saved(self):
        return load_persisted(self.disk)

    @property
    def services(self):
        """The published services, by ID."""
        return self._published(ServiceRecord)

    @property
    def checks(self):
        """The published checks, by ID."""
        return self._published(CheckRecord)

    @property
    def statuses(self):
        return {check.id: check.status for check in self.checks.values()}

    def _published(self, kind):
        records = self.catalog.replica.records("id").values()
        return {record.id: record for record in records if isinstance(record, kind)}
