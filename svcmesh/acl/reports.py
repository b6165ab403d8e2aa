"""Reports each agent's ACL denials to all servers, including denials that are not enforced."""

import json
import logging
from collections.abc import Callable, Mapping
from typing import Any, Final

from svcmesh.acl.denials import Denials
from svcmesh.acl.report_sync import AgentReports
from svcmesh.acl.rpc_methods import LenientNodeRpc
from svcmesh.acl.server_sync import ServerSync
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcMethods

logger = logging.getLogger("acl")

FILE: Final = "acl-denied.json"


class DenialReport(LenientNodeRpc[None], frozen=True):
    """Reports an agent's ACL denials to a server."""

    METHOD = "acl.report"

    is_lenient: bool
    """Whether ACL enforcement is off on the agent."""
    packed: list[Any]
    """The result of `Denials.pack`. It is validated when it is read."""


class DenialReports:
    """Persists and reports this agent's ACL denials. On a server, also collects other agents'."""

    def __init__(
        self,
        denials: Denials,
        servers: ServerSync,
        disk: GroupCommitter,
        *,
        is_lenient: Callable[[], bool],
    ) -> None:
        """Load the denials saved by earlier runs into `denials`."""
        self._denials, self._is_lenient, self._node_name = denials, is_lenient, servers.node_name
        self._reports = AgentReports(servers, disk, DenialReport, file=FILE)
        try:
            denials.merge_untrusted(disk.data_dir.load(FILE, json.loads) or [])
        except ValueError as error:
            logger.warning("failed to load saved ACL denials from %s: %s", FILE, error)

    @property
    def methods(self) -> RpcMethods:
        """The RPC method by which a server receives denial reports."""
        return self._reports.methods

    def reports(self) -> Mapping[str, DenialReport]:
        """Return the latest denial report of each agent, including this one, by node name.

        Agents that have not reported recently are omitted.
        """
        return {**self._reports.others(), self._node_name: self._report()}

    async def run(self) -> None:
        """Send and save the denials periodically and when a new one appears, until cancelled."""
        await self._reports.run(
            lambda: (self._denials.version, self._is_lenient()),
            self._report,
            lambda: json.dumps(self._denials.pack()).encode(),
        )

    def _report(self) -> DenialReport:
        return DenialReport(self._node_name, self._is_lenient(), self._denials.pack())
