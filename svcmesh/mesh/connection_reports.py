"""Reports the connections that sidecars observed to all servers, which aggregate them."""

import logging
import time
from collections.abc import Generator
from typing import Final

from svcmesh.acl.report_sync import AgentReports
from svcmesh.acl.rpc_methods import NodeRpc
from svcmesh.acl.server_sync import ServerSync
from svcmesh.errors import DecodeError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.mesh.connection_stats import ConnectionStatsTable
from svcmesh.net.rpc import RpcMethods

logger = logging.getLogger("mesh")

FILE: Final = "mesh-seen"


class ConnectionReport(NodeRpc[None], frozen=True):
    """Reports the connections that an agent's sidecars observed to a server."""

    METHOD = "mesh.seen"

    packed: bytes
    """A packed `ConnectionStatsTable`."""


class ConnectionReports:
    """Persists the connection statistics of local sidecars and reports them to the servers.

    On a server, it also collects the reports of all agents.
    """

    def __init__(self, servers: ServerSync, disk: GroupCommitter) -> None:
        """Load the statistics persisted by earlier runs."""
        self._reports = AgentReports(servers, disk, ConnectionReport, file=FILE)
        self._node_name = servers.node_name
        self.own = ConnectionStatsTable()
        if stored := disk.data_dir.load(FILE, bytes):
            try:
                for _ in self.own.merge_untrusted(stored):
                    pass  # At startup, there is no other work to yield to.
            except DecodeError as error:
                logger.warning("%s: %s", FILE, error)

    @property
    def methods(self) -> RpcMethods:
        """The RPC method through which agents report to a server."""
        return self._reports.methods

    async def all(self) -> ConnectionStatsTable:
        """Return the merged statistics of all agents, except those whose reports have expired."""
        return await run_sliced(self._merge())

    def _merge(self) -> Generator[None, None, ConnectionStatsTable]:
        together = ConnectionStatsTable()
        for report in {**self._reports.others(), self._node_name: self._report()}.values():
            try:
                yield from together.merge_untrusted(report.packed)
            except DecodeError as error:
                logger.debug(
                    "cannot decode a connection report, possibly from a newer version: %s", error
                )
        return together

    async def run(self) -> None:
        """Persist and report changes until canceled. Nothing is sent if nothing was observed."""
        await self._reports.run(lambda: self.own.version or None, self._report, self._pack)

    def _report(self) -> ConnectionReport:
        return ConnectionReport(self._node_name, self._pack())

    def _pack(self) -> bytes:
        return self.own.pack(now_utc=time.time())
