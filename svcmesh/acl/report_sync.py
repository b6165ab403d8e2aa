"""What each agent has noted, told to all servers: one answer has all of it.

A report has everything that its agent knows, also from before a restart. It comes soon after
something new, and at least every `ALIVE_S`: of whom there is none, nobody knows.
"""

import asyncio
from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final

from msgspec import Struct

from svcmesh.acl.rpc_methods import Missing, Offers, RpcMethod, takes_node
from svcmesh.acl.server_sync import ServerSync
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.disk.write_behind import WriteBehindFile
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.bodies import read_call_untrusted
from svcmesh.net.rpc.packing import pack

LOOK_S: Final = 1.0
ALIVE_S: Final = 30.0
SAVE_S: Final = 5.0
"""Between two writes to the disk: so much a crash can cost."""
REPORTS_MAX: Final = 20_000
REPORTS_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of all agents together; what would be beyond is not taken."""


class _Report(Struct, frozen=True):
    words: list[Body]
    size_bytes: int
    at: float
    """On the loop's clock."""


class AgentReports:
    """Keeps and tells what this agent has noted, and as a server what all others have."""

    def __init__(
        self,
        servers: ServerSync,
        disk: GroupCommitter,
        *,
        method: str,
        form: Any,  # noqa: ANN401 -- a type
        file: str,
    ) -> None:
        """`method` tells a server: [node, words...], which are of `form`; `file` is on the disk."""
        self._servers, self._file = servers, WriteBehindFile(disk, file)
        self._method, self._form = method, form
        self._reports: dict[str, _Report] = {}
        self._size_bytes = 0
        """Of all reports."""

    def methods(self, takes: Missing = takes_node) -> Offers:
        """What other agents may tell a server."""
        return {self._method: RpcMethod(self._handle, takes)}

    def others(self) -> Mapping[str, list[Body]]:
        """The latest words of each other agent, by node; those that are too old are left out."""
        self._forget_silent()
        return {node: one.words for node, one in self._reports.items()}

    async def run(
        self,
        version: Callable[[], Hashable],
        words: Callable[[], list[Body]],
        kept: Callable[[], bytes],
    ) -> None:
        """Tell and keep what is new, until cancelled: soon if the `version` is another.

        None: there is nothing to tell yet.
        """
        told: Hashable = None
        is_saved, saved, saved_at, told_at = True, kept(), -SAVE_S, -ALIVE_S
        while True:
            now, at = version(), _now()
            if now is not None and (now != told or at - told_at >= ALIVE_S):
                told, told_at, is_saved = now, at, False
                self._forget_silent()
                await self._servers.tell(self._method, *words())
            if not is_saved and at - saved_at >= SAVE_S:
                is_saved, saved_at = True, at
                if (packed := kept()) != saved:
                    saved = packed
                    await self._file.keep(packed)
            await next_tick(LOOK_S)

    def _forget_silent(self) -> None:
        """Drop reports that are too old, or agents that are gone would take the room of others."""
        oldest = _now() - 2 * ALIVE_S
        self._reports = {node: one for node, one in self._reports.items() if one.at >= oldest}
        self._size_bytes = sum(one.size_bytes for one in self._reports.values())

    async def _handle(self, body: Body, _: float) -> Body:
        node, *words = read_call_untrusted(body, self._form, self._method)
        if (before := self._reports.pop(node, None)) is not None:
            self._size_bytes -= before.size_bytes
        size_bytes = len(pack(words))
        is_room = self._size_bytes + size_bytes <= REPORTS_BYTES_MAX
        if not is_room or len(self._reports) >= REPORTS_MAX:
            raise RpcError("refused", f"{self._method}: there is no room for {node}")
        self._reports[node] = _Report(words, size_bytes, _now())
        self._size_bytes += size_bytes
        return None


def _now() -> float:
    return asyncio.get_running_loop().time()
