"""Reports each agent's ACL denials to all servers, including denials that are not enforced."""

import json
import logging
from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec import Struct

from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.denials import Denials, strict
from svcmesh.acl.report_sync import AgentReports
from svcmesh.acl.rpc_methods import RpcMethods, requires_node_write
from svcmesh.acl.server_sync import ServerSync
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import Body

logger = logging.getLogger("acl")

METHOD: Final = "acl.report"
"""RPC to a server. The body is [node, whether ACL enforcement is off, packed denials]."""
FILE: Final = "acl-denied.json"


class Report(Struct, frozen=True):
    """An agent's latest report of ACL denials."""

    is_lenient: bool
    packed: Body


def missing_to_report(authorizer: Authorizer, body: Body) -> RequiredAccess | None:
    # While ACLs are not enforced, agents without a token may report too. That is not a denial.
    return requires_node_write(authorizer, body) if authorizer is strict(authorizer) else None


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
        form = tuple[str, bool, list[Any]]
        self._reports = AgentReports(servers, disk, method=METHOD, form=form, file=FILE)
        try:
            denials.merge_untrusted(disk.data_dir.load(FILE, json.loads) or [])
        except ValueError as error:
            logger.warning("failed to load saved ACL denials from %s: %s", FILE, error)

    @property
    def methods(self) -> RpcMethods:
        """The RPC method by which a server receives denial reports."""
        return self._reports.methods(missing_to_report)

    def reports(self) -> Mapping[str, Report]:
        """Return the latest denial report of each agent, including this one, by node name.

        Agents that have not reported recently are omitted.
        """
        by_node = {**self._reports.others(), self._node_name: self._fields()}
        return {node: Report(*fields) for node, fields in by_node.items()}

    async def run(self) -> None:
        """Send and save the denials periodically and when a new one appears, until cancelled."""
        await self._reports.run(
            lambda: (self._denials.version, self._is_lenient()),
            self._fields,
            lambda: json.dumps(self._denials.pack()).encode(),
        )

    def _fields(self) -> list[Any]:
        return [self._is_lenient(), self._denials.pack()]
