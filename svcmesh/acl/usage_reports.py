"""Saves each agent's record of token uses (`usage.py`), and reports it to all servers."""

import time
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec import json

from svcmesh.acl.report_sync import AgentReports
from svcmesh.acl.resolver import AclResolver
from svcmesh.acl.rpc_methods import LenientNodeRpc
from svcmesh.acl.server_sync import ServerSync
from svcmesh.acl.usage import LastSeen, SavedUsage, UnixTime
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcMethods

FILE: Final = "acl-usage.json"


class UsageReport(LenientNodeRpc[None], frozen=True):
    """Reports an agent's `TokenUsage` to a server."""

    METHOD = "acl.usage"
    RECORDS_DENIAL = False  # The agent's `DenialReport` needs the same permission.

    since_utc: UnixTime
    direct: LastSeen
    forwarded: LastSeen
    configured: list[str]
    """The accessor IDs of the agent's own tokens."""


class UsageReports:
    """Persists and reports this agent's token uses. On a server, also collects other agents'."""

    def __init__(self, resolver: AclResolver, servers: ServerSync, disk: GroupCommitter) -> None:
        """Load the record of earlier runs into the resolver."""
        self._resolver, self._disk, self._node_name = resolver, disk, servers.node_name
        self._reports = AgentReports(servers, disk, UsageReport, file=FILE)
        saved = disk.data_dir.load(FILE, partial(json.decode, type=SavedUsage))
        self._is_new = saved is None
        if saved is not None:
            resolver.usage.restore(saved)

    @property
    def methods(self) -> RpcMethods:
        """The RPC method by which a server receives usage reports."""
        return self._reports.methods

    def reports(self) -> Mapping[str, UsageReport]:
        """Return the recent report of each agent that has one, including this one, by node name."""
        return {**self._reports.others(), self._node_name: self._report()}

    async def run(self) -> None:
        """Send and save the record periodically, until cancelled.

        A use causes no extra report, but a change of the agent's own tokens does.
        """
        if self._is_new:
            # In coexistence mode, Consul has answered requests that this agent has not recorded.
            self._resolver.usage.since_utc = int(time.time())
            self._disk.save({FILE: self._serialize()})
        await self._reports.run(self._resolver.configured_accessors, self._report, self._serialize)

    def _report(self) -> UsageReport:
        self._resolver.collect_uses()
        usage, own = self._resolver.usage, sorted(self._resolver.configured_accessors())
        return UsageReport(
            self._node_name, usage.since_utc, dict(usage.direct), dict(usage.forwarded), own
        )

    def _serialize(self) -> bytes:
        self._resolver.collect_uses()
        return json.encode(self._resolver.usage.saved())
