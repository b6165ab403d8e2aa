"""What each agent's sidecars have seen, told to all servers: one answer has all of it."""

import logging
import time
from collections.abc import Generator
from typing import Final

from svcmesh.acl.report_sync import AgentReports
from svcmesh.acl.rpc_methods import Offers
from svcmesh.acl.server_sync import ServerSync
from svcmesh.errors import DecodeError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.mesh.connection_stats import ConnectionStatsTable

logger = logging.getLogger("mesh")

METHOD: Final = "mesh.seen"
"""Tells a server: [node, packed `ConnectionStatsTable`]."""
FILE: Final = "mesh-seen"


class ConnectionReports:
    """Keeps and tells our own, and as a server those of all agents."""

    def __init__(self, servers: ServerSync, disk: GroupCommitter) -> None:
        """Begin with what earlier runs have kept."""
        form = tuple[str, bytes]
        self._told = AgentReports(servers, disk, method=METHOD, form=form, file=FILE)
        self._node_name = servers.node_name
        self.own = ConnectionStatsTable()
        if kept := disk.data_dir.load(FILE, bytes):
            try:
                for _ in self.own.merge_untrusted(kept):
                    pass  # Nothing waits yet.
            except DecodeError as error:
                logger.warning("%s: %s", FILE, error)

    @property
    def methods(self) -> Offers:
        """What other agents may tell a server."""
        return self._told.methods()

    async def all(self) -> ConnectionStatsTable:
        """What all agents have seen; those that have been silent for long are left out."""
        return await in_turns(self._merge())

    def _merge(self) -> Generator[None, None, ConnectionStatsTable]:
        together = ConnectionStatsTable()
        for (packed,) in {**self._told.others(), self._node_name: [self._pack()]}.values():
            try:
                yield from together.merge_untrusted(packed)
            except DecodeError as error:
                logger.debug("a report of a later release: %s", error)
        return together

    async def run(self) -> None:
        """Keep and tell what is new, until cancelled; where nothing was seen, say nothing."""
        await self._told.run(lambda: self.own.version or None, lambda: [self._pack()], self._pack)

    def _pack(self) -> bytes:
        return self.own.pack(now_utc=time.time())
