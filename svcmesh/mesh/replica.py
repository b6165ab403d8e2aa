"""The copy of the mesh that every agent keeps which is no server, in memory and on disk.

It begins with the first use: an agent without sidecars asks for nothing (`acl/server_sync.py`).
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec import Struct

from svcmesh.acl.server_sync import ServerSync
from svcmesh.acl.token_sync import NOTHING, Edition
from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.disk.write_behind import WriteBehindFile
from svcmesh.lib.loop.watches import WatchRegistry
from svcmesh.mesh.records import Key, pack_records, unpack_records_untrusted
from svcmesh.mesh.state import MeshUnknownError, wait_for
from svcmesh.mesh.table import MeshTable
from svcmesh.net.rpc import Body
from svcmesh.net.rpc.bodies import decoded_untrusted

METHOD: Final = "mesh.copy"
"""Asks a server for what is new: [node, *edition]; answers packed `MeshUpdate`."""
WAIT_S: Final = 30.0
"""After which a server answers that nothing is: so old is a copy at most that is current."""
FIRST_S: Final = 8.0
"""So long the first use waits for something to be known."""
FILE: Final = "mesh"


class MeshUpdate(Struct, frozen=True, array_like=True):
    """What has changed since an earlier edition, or all there is."""

    edition: Edition
    is_whole: bool
    records: bytes
    gone: list[Key]


_DECODER: Final = msgspec.msgpack.Decoder(MeshUpdate)


def unpack_news_untrusted(packed: Body) -> MeshUpdate:
    """Read what a server says is new.

    Raises:
        DecodeError: It is something else.
    """
    return decoded_untrusted(_DECODER.decode, packed, "mesh-news")


class MeshReplica:
    """What is known here; see `known.Known`."""

    def __init__(self, servers: ServerSync, disk: GroupCommitter) -> None:
        """Begin with what earlier runs have kept on `disk`."""
        self._servers, self._file = servers, WriteBehindFile(disk, FILE)
        self._watches: WatchRegistry[str] = WatchRegistry()
        self._used = asyncio.Event()
        self._heard_at = asyncio.get_running_loop().time()
        """Or when we started."""
        self._why = "no server has answered yet"
        self._is_refused = False
        """Whether servers do not give it to us."""
        self.table = MeshTable(NOTHING)
        kept = disk.data_dir.load(FILE, _unpack_kept)
        if kept is not None:
            self.table = kept
            self._used.set()

    @property
    def age_s(self) -> float:
        """How long no server has told us anything."""
        return asyncio.get_running_loop().time() - self._heard_at

    async def use(self, service: str = "", token: str = "") -> MeshTable:
        """All that is known; the first use waits for it.

        Raises:
            MeshUnknownError: No server answers, or none gives it to us.
        """
        self._used.set()
        if self.table.edition == NOTHING:
            await wait_for(
                self, lambda table: table.edition != NOTHING or self._is_refused, wait_s=FIRST_S
            )
        if self.table.edition == NOTHING:
            raise MeshUnknownError(f"nothing is known of the service mesh here: {self._why}")
        return self.table

    def watch(self, on_change: Callable[[], None]) -> Callable[[], object]:
        """Call `on_change` once, at the next change."""
        return self._watches.watch(("",), on_change)

    async def run(self) -> None:
        """Ask for what is new, until cancelled."""
        await self._used.wait()
        await self._servers.follow(METHOD, self, wait_s=WAIT_S)

    @property
    def edition(self) -> Edition:
        """The edition of what is known here."""
        return self.table.edition

    def miss(self, error: SvcmeshError, *, is_refused: bool) -> None:
        """What is known goes on to count."""
        self._why, self._is_refused = str(error), is_refused
        if is_refused:
            self._watches.fire(("",))  # Nobody needs to wait for it.

    async def take_untrusted(self, answer: Body) -> None:
        """Take what a server says is new.

        Raises:
            DecodeError: It is something else. Nothing has changed.
        """
        news = unpack_news_untrusted(answer)
        records = unpack_records_untrusted(news.records)
        self._heard_at, self._is_refused = asyncio.get_running_loop().time(), False
        if news.edition == self.edition:
            return
        if news.is_whole:
            self.table = MeshTable(news.edition, records)
        else:
            self.table.change(news.edition, records, news.gone)
        self._watches.fire(("",))
        await self._save()

    async def _save(self) -> None:
        kept = MeshUpdate(self.table.edition, True, pack_records(self.table.every()), [])
        await self._file.keep(msgspec.msgpack.encode(kept))


def _unpack_kept(raw: bytes) -> MeshTable:
    news = unpack_news_untrusted(raw)
    return MeshTable(news.edition, unpack_records_untrusted(news.records))
