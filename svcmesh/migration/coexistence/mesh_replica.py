"""What Consul's servers know of the service mesh, as far as this host needs it.

As by Consul's own agents, roots and settings are followed, and the intentions of those services
whose callers are judged here: each by the right of the token that asked for it, since a list that
lacks what its reader may not see would let in who is denied. All is kept on disk, so that a restart
without Consul's servers cuts nobody off.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec import Struct, field, structs

from svcmesh.acl.token_sync import NOTHING
from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.disk.write_behind import WriteBehindFile
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.coalesced import Coalesced
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.watches import WatchRegistry
from svcmesh.mesh.records import (
    AUTHORITY,
    CertificateAuthority,
    ConfigEntry,
    Intention,
    Key,
    Record,
    key_of,
)
from svcmesh.mesh.state import MeshUnknownError, wait_for
from svcmesh.mesh.table import MeshTable
from svcmesh.migration.coexistence.active_store import ActiveStoreTracker
from svcmesh.migration.coexistence.blocking import index_of
from svcmesh.migration.coexistence.mesh_responses import (
    authority_untrusted,
    entries_untrusted,
    intentions_untrusted,
)
from svcmesh.migration.coexistence.reads import ConsulReads
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.services.definitions.config_entries import ALL, DEFAULTS, PROXY

logger = logging.getLogger("mesh")

FILE: Final = "consul-mesh"
WAIT_S: Final = 30.0
"""Of one question for news; so old is a copy at most that is current."""
FIRST_S: Final = 8.0
"""So long the first use waits for something to be known."""
PATIENCE_S: Final = 1.0
"""So long the latest intentions are waited for when there are older ones."""
RETRY_S: Final = 1.0
SAVE_S: Final = 0.5
"""After a change, others are waited for so long."""
SERVICES_MAX: Final = 1024
"""Whose intentions are followed; those that nobody has used for the longest time go first."""

ROOTS: Final = "/v1/connect/ca/roots"
INTENTIONS: Final = "/v1/connect/intentions"
MATCH: Final = f"{INTENTIONS}/match"
NONE_OF_THEM: Final = {"filter": 'ID == "-"'}
"""To be told that something has changed, without all there is."""


class _Kept(Struct, array_like=True):
    """What is known of Consul's service mesh, as it is on disk."""

    authority: CertificateAuthority | None = None
    entries: dict[str, list[ConfigEntry]] = field(default_factory=dict)
    """By kind."""
    intentions: dict[str, list[Intention]] = field(default_factory=dict)
    """By the service that is called."""
    of_all: list[Intention] = field(default_factory=list)
    """Those for all services, which every answer about one has."""


_DECODER: Final = msgspec.msgpack.Decoder(_Kept)

Take = Callable[[bytes, int], Awaitable[None]]
"""Takes the body of an answer and its index."""


class ConsulMesh:
    """What is known here; see `svcmesh.mesh.state.Known`."""

    def __init__(
        self,
        reads: ConsulReads,
        counting: ActiveStoreTracker,
        disk: GroupCommitter,
        datacenter: str,
    ) -> None:
        """Begin with what earlier runs have kept; `datacenter` is ours."""
        self._reads, self._counting, self._file = reads, counting, WriteBehindFile(disk, FILE)
        self._datacenter = datacenter.lower()
        self._watches: WatchRegistry[str] = WatchRegistry()
        self._used = asyncio.Event()
        self._heard_at = asyncio.get_running_loop().time()
        self._why = "Consul's servers have not answered yet"
        self._tokens: BoundedDict[str, str] = BoundedDict(SERVICES_MAX)
        """By service whose intentions are followed: by whose right."""
        self._outdated: set[str] = set()
        """Of these, whose intentions may be others by now."""
        self._intentions_index = 0
        self._tasks = BackgroundTasks()
        self._saving = Coalesced(self._save, delay_s=SAVE_S)
        self._kept = _Kept()
        self.table = MeshTable(NOTHING)
        if (kept := disk.data_dir.load(FILE, _DECODER.decode)) is not None:
            self._kept = kept
            self._make_table()
            self._used.set()

    async def close(self) -> None:
        """Ask for nothing any more."""
        self._saving.close()
        await self._tasks.end()

    @property
    def age_s(self) -> float:
        """How long no server has told us anything."""
        return asyncio.get_running_loop().time() - self._heard_at

    async def use(self, service: str = "", token: str = "") -> MeshTable:
        """All that is known, with who may call `service`; see `Known`.

        Raises:
            MeshUnknownError: Consul's servers do not tell it.
        """
        self._used.set()
        if service and self._tokens.get(service) != token:
            self._tokens[service] = token
            self._outdated.add(service)
            learning = self._tasks.spawn(self._learn_intentions(token, [service]))
            is_known = service in self._kept.intentions
            await asyncio.wait((learning,), timeout=PATIENCE_S if is_known else None)
        await wait_for(self, lambda table: table.authority is not None, wait_s=FIRST_S)
        if self.table.authority is None or (service and service not in self._kept.intentions):
            # Asked again at the next use: it may have been a moment without a leader.
            self._tokens.pop(service, None)
            raise MeshUnknownError(f"nothing is known of the service mesh here: {self._why}")
        return self.table

    def watch(self, on_change: Callable[[], None]) -> Callable[[], object]:
        """Call `on_change` once, at the next change."""
        return self._watches.watch(("",), on_change)

    async def run(self) -> None:
        """Ask for what is new from the first use on, while Consul's store counts."""
        await self._used.wait()
        async with asyncio.TaskGroup() as following:
            following.create_task(self._follow(ROOTS, self._take_roots))
            for kind in DEFAULTS, PROXY:
                following.create_task(self._follow(f"/v1/config/{kind}", self._entry_taker(kind)))
            following.create_task(self._follow(INTENTIONS, self._look_at_intentions, NONE_OF_THEM))

    async def _follow(
        self, path: str, take: Take, parameters: Mapping[str, str] | None = None
    ) -> None:
        """Have every answer taken, and the next one when there is another."""
        index = 0
        while True:
            while self._counting.is_ours:
                await self._counting.wait_changed()
            # Whoever uses the mesh here may read its settings; the agent itself perhaps not.
            TOKEN.set(next(reversed(self._tokens.values()), None))
            try:
                answer = await self._reads.read(
                    self._datacenter, path, parameters, index=index, wait_s=WAIT_S
                )
                found = index_of(answer)
                await take(answer.body, found)
            except SvcmeshError as error:
                self._why = f"{path}: {error.__cause__ or error}"
                await asyncio.sleep(RETRY_S)
                continue
            self._heard_at = asyncio.get_running_loop().time()
            # After a restored snapshot it may be less.
            index = found if found >= index else 0

    async def _take_roots(self, body: bytes, _: int) -> None:
        self._take(structs.replace(self._kept, authority=authority_untrusted(body)))

    def _entry_taker(self, kind: str) -> Take:
        async def take(body: bytes, _: int) -> None:
            entries = self._kept.entries | {kind: entries_untrusted(body, kind)}
            self._take(structs.replace(self._kept, entries=entries))

        return take

    async def _look_at_intentions(self, _: bytes, index: int) -> None:
        if index != self._intentions_index:
            self._intentions_index = index
            self._outdated.update(self._tokens)
        by_token = dict[str, list[str]]()
        for service in self._outdated & self._tokens.keys():
            by_token.setdefault(self._tokens[service], []).append(service)
        await asyncio.gather(*(self._learn_intentions(*one) for one in by_token.items()))

    async def _learn_intentions(self, token: str, services: Sequence[str]) -> None:
        """Ask who may call some services. While nobody tells it, what was known counts."""
        found, index = dict[str, list[Intention]](), -1
        # Again if there was a change meanwhile: what we have may be from before.
        while index != self._intentions_index:
            index = self._intentions_index
            try:
                found = await self._ask_for_intentions(token, services)
            except SvcmeshError as error:
                self._why = f"{MATCH} for {services[0]}: {error.__cause__ or error}"
                logger.debug("%s", self._why)
                if len(services) > 1:
                    # The token may have lost its right to one of them.
                    for one in services:
                        await self._learn_intentions(token, [one])
                return
        self._outdated.difference_update(services)
        intentions = dict(self._kept.intentions)
        of_all = self._kept.of_all
        for service in services:
            many = found.get(service, [])
            intentions[service] = [one for one in many if one.destination != ALL]
            of_all = [one for one in many if one.destination == ALL]
        self._take(structs.replace(self._kept, intentions=intentions, of_all=of_all))

    async def _ask_for_intentions(
        self, token: str, services: Sequence[str]
    ) -> dict[str, list[Intention]]:
        TOKEN.set(token)
        asked = {"by": "destination", "name": services}
        # Not by a server that does not know yet of what another one has told us.
        answer = await self._reads.read(self._datacenter, MATCH, asked, is_stale=False)
        return intentions_untrusted(answer.body)

    def _take(self, kept: _Kept) -> None:
        if kept != self._kept:
            self._kept = kept
            self._make_table()
            self._watches.fire(("",))
            self._saving.soon()

    def _make_table(self) -> None:
        kept = self._kept
        records: dict[Key, Record] = {
            key_of(one): one for many in (*kept.intentions.values(), kept.of_all) for one in many
        }
        records |= {key_of(one): one for many in kept.entries.values() for one in many}
        if kept.authority is not None:
            records[AUTHORITY] = kept.authority
        # Changed, and not made anew: so sidecars learn whom a change concerns.
        written = [one for key, one in records.items() if self.table.get(key) != one]
        gone = [key for one in self.table.every() if (key := key_of(one)) not in records]
        edition = max(1, self.table.index + 1), int(time.time() * 1000)
        self.table.change(edition, written, gone)

    def _save(self) -> None:
        self._tasks.spawn(self._file.keep(msgspec.msgpack.encode(self._kept)))
