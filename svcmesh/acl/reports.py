"""What agents refuse, or would if it were enforced, as they tell it to all servers."""

import json
import logging
from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec import Struct

from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.denials import Denials, strict
from svcmesh.acl.report_sync import AgentReports
from svcmesh.acl.rpc_methods import Offers, takes_node
from svcmesh.acl.server_sync import ServerSync
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import Body

logger = logging.getLogger("acl")

METHOD: Final = "acl.report"
"""Tells a server: [node, whether nothing is refused there, packed denials]."""
FILE: Final = "acl-denied.json"


class Report(Struct, frozen=True):
    """What an agent has said last."""

    is_lenient: bool
    packed: Body


def missing_to_report(rights: Authorizer, body: Body) -> RequiredAccess | None:
    # While nobody is refused, agents without a token report too: none is missing for that.
    return takes_node(rights, body) if rights is strict(rights) else None


class DenialReports:
    """Keeps and tells our own, and as a server those of all agents."""

    def __init__(
        self,
        denials: Denials,
        servers: ServerSync,
        disk: GroupCommitter,
        *,
        is_lenient: Callable[[], bool],
    ) -> None:
        """Begin with what earlier runs have kept."""
        self._denials, self._is_lenient, self._node_name = denials, is_lenient, servers.node_name
        form = tuple[str, bool, list[Any]]
        self._told = AgentReports(servers, disk, method=METHOD, form=form, file=FILE)
        try:
            denials.merge_untrusted(disk.data_dir.load(FILE, json.loads) or [])
        except ValueError as error:
            logger.warning("%s: %s", FILE, error)

    @property
    def methods(self) -> Offers:
        """What other agents may tell a server."""
        return self._told.methods(missing_to_report)

    def reports(self) -> Mapping[str, Report]:
        """The latest of each agent, ours included, by node; those that are too old are left out."""
        told = {**self._told.others(), self._node_name: self._words()}
        return {node: Report(*words) for node, words in told.items()}

    async def run(self) -> None:
        """Keep and tell what is new, until cancelled: soon if another rule is missing."""
        await self._told.run(
            lambda: (self._denials.version, self._is_lenient()),
            self._words,
            lambda: json.dumps(self._denials.pack()).encode(),
        )

    def _words(self) -> list[Any]:
        return [self._is_lenient(), self._denials.pack()]
