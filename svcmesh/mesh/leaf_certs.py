"""Certificates of the services on this host: asked for, renewed in time, kept on disk.

A key is made here and never leaves the host. Any server signs. A certificate is renewed after a
third of its life, so servers may be away for the rest of it, and soon when another root signs. That
is done by the right of the token that asked last: when it is revoked, the certificate goes.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

import msgspec
from msgspec import Struct, structs

from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.disk.write_behind import WriteBehindFile
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.events import holds_within
from svcmesh.lib.loop.tasks import SharedTasks
from svcmesh.lib.loop.threads import imported
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.lib.loop.watches import WatchRegistry
from svcmesh.mesh.records import Leaf
from svcmesh.mesh.signing import REFUSED, Signer
from svcmesh.mesh.state import MeshState, MeshUnknownError
from svcmesh.net.rpc import RpcError

logger = logging.getLogger("mesh")

FILE: Final = "mesh-leaves"
KEPT_S: Final = 30 * 86400.0
"""So long after the last use a certificate is renewed and kept."""
RENEWED_AT: Final = 1 / 3
"""Of its life."""
LOOK_S: Final = 5.0
RETRY_S: Final = 60.0
REPEAT_LOG_S: Final = 3600.0
USED_S: Final = 3600.0
"""The last use is kept no more exactly than this."""


class ServiceLeaf(Struct, frozen=True, array_like=True):
    """A certificate of a service, with its key."""

    service: str
    uri: str
    key: str
    leaf: Leaf
    index: int
    """Rises with each renewal."""
    token: str
    """The secret by whose right it is renewed."""
    used_s_utc: int
    received_s_utc: int = 0
    """When it arrived, by this host's clock; 0 if an earlier release stored it."""

    def __repr__(self) -> str:
        """Without key and token: this may end up in a log."""
        return f"ServiceLeaf({self.service})"

    @property
    def renew_s_utc(self) -> float:
        """When to renew it, by this host's clock, which may differ from the signer's."""
        return self._after(RENEWED_AT)

    @property
    def expires_s_utc(self) -> float:
        """When to stop serving it. Even on a host whose clock is ahead, renewal comes first."""
        return max(self.leaf.ends_s_utc, self._after(2 * RENEWED_AT))

    def is_due(self, now_utc: float) -> bool:
        """Return whether to renew it. If the clock was set back, its age is unknown."""
        return not self.received_s_utc - RETRY_S <= now_utc < self.renew_s_utc

    def _after(self, share_of_life: float) -> float:
        life_s = self.leaf.ends_s_utc - self.leaf.begins_s_utc
        return (self.received_s_utc or self.leaf.begins_s_utc) + share_of_life * life_s


_DECODER: Final = msgspec.msgpack.Decoder(list[ServiceLeaf])


class LeafCertManager:
    """All certificates of this host, from `run` on."""

    def __init__(
        self,
        known: MeshState,
        disk: GroupCommitter,
        signer: Signer,
        *,
        datacenter: str,
        rng: Random,
    ) -> None:
        """Begin with what earlier runs have kept.

        Args:
            known: The roots.
            disk: Where certificates and keys are kept.
            signer: Who signs them.
            datacenter: Ours.
            rng: Spreads renewals.
        """
        self._known, self._file, self._signer = known, WriteBehindFile(disk, FILE), signer
        self._datacenter, self._rng = datacenter, rng
        self._watches: WatchRegistry[str] = WatchRegistry()
        self._asking = SharedTasks[str, ServiceLeaf]()
        self._tried_at: dict[str, float] = {}
        self._complaints = RepeatSuppressor(REPEAT_LOG_S)
        self._is_unsaved = False
        """Whether one was renewed since the last write."""
        disk.data_dir.protect(FILE)
        kept = disk.data_dir.load(FILE, _DECODER.decode) or []
        self._leaves = {one.service: one for one in kept if one.expires_s_utc > time.time()}

    @property
    def all(self) -> Sequence[ServiceLeaf]:
        """The certificates of all services here."""
        return [*self._leaves.values()]

    def get(self, service: str) -> ServiceLeaf | None:
        """One that is there; None: there is none."""
        return self._leaves.get(service)

    def watch(self, service: str, on_change: Callable[[], None]) -> Callable[[], object]:
        """Call `on_change` once, when a certificate is renewed or gone."""
        return self._watches.watch((service,), on_change)

    async def wait(self, service: str, index: int, *, wait_s: float) -> None:
        """Return when the certificate is another than `index`, or when `wait_s` is over."""

        def is_other() -> bool:
            one = self._leaves.get(service)
            return one is None or one.index != index

        await holds_within(is_other, wait_s, partial(self.watch, service))

    async def find(self, service: str, token: str) -> ServiceLeaf:
        """The certificate of a service; its first one is signed now.

        `token` has the right to it: who asks has made sure.

        Raises:
            SvcmeshError: No server signs it.
        """
        now = time.time()
        found = self._leaves.get(service)
        if found is not None and found.expires_s_utc > now:
            if found.token != token or now - found.used_s_utc > USED_S:
                found = structs.replace(found, token=token, used_s_utc=int(now))
                self._leaves[service] = found
                await self._save()
            return found
        return await asyncio.shield(self._renew(service, token))

    def _renew(
        self, service: str, token: str, *, is_for_root: bool = False
    ) -> "asyncio.Task[ServiceLeaf]":
        return self._asking.begin(
            service, lambda: self._make(service, token, is_for_root=is_for_root)
        )

    async def _make(self, service: str, token: str, *, is_for_root: bool) -> ServiceLeaf:
        await imported("svcmesh.mesh.certificates")
        from svcmesh.mesh.certificates import make_key

        await self._known.use()
        key = make_key()
        leaf = await self._signer.sign(service, key, token, is_for_root=is_for_root)
        authority = self._known.table.authority
        if authority is None:
            raise MeshUnknownError("the servers have no certificate authority")
        before, now = self._leaves.get(service), int(time.time())
        made = ServiceLeaf(
            service,
            authority.uri_of(self._datacenter, service),
            key,
            leaf,
            now if before is None else max(now, before.index + 1),
            token,
            now if before is None else before.used_s_utc,
            received_s_utc=now,
        )
        self._leaves[service] = made
        self._is_unsaved = True
        if before is None:
            await self._save()
        self._watches.fire((service,))
        return made

    async def run(self) -> None:
        """Renew what is due, until cancelled."""
        while True:
            await next_tick(LOOK_S)
            await self._look(time.time())

    async def _look(self, now: float) -> None:
        authority = self._known.table.authority
        signing = "" if authority is None else authority.roots[0].id
        for one in self.all:
            if now - one.used_s_utc > KEPT_S or one.expires_s_utc <= now:
                await self._forget(one, "it has ended" if one.expires_s_utc <= now else "")
                continue
            is_for_root = bool(signing) and one.leaf.root_id != signing
            is_due = one.is_due(now)
            was_tried = abs(now - self._tried_at.get(one.service, 0.0)) < RETRY_S
            if was_tried or not (is_due or is_for_root):
                continue
            # Spread, also over agents that have learned of another root together.
            self._tried_at[one.service] = now + self._rng.uniform(0.0, LOOK_S)
            try:
                made = await self._renew(
                    one.service, one.token, is_for_root=is_for_root and not is_due
                )
                # If the signer uses a different root than we expect, wait before trying again.
                if made.leaf.root_id == signing:
                    self._tried_at.pop(one.service, None)
            except SvcmeshError as error:
                if isinstance(error, RpcError) and error.code == REFUSED:
                    await self._forget(one, str(error))
                elif self._complaints.is_due((one.service, str(error)), now=now):
                    logger.warning("the certificate of %s is not renewed: %s", one.service, error)
        # All together: until then the disk has certificates that are still valid.
        if self._is_unsaved:
            await self._save()

    async def _forget(self, one: ServiceLeaf, why: str) -> None:
        if why:
            logger.warning("the certificate of %s is gone: %s", one.service, why)
        if self._leaves.pop(one.service, None) is not None:
            self._tried_at.pop(one.service, None)
            await self._save()
            self._watches.fire((one.service,))

    async def _save(self) -> None:
        packed = msgspec.msgpack.encode(self.all) if self._leaves else None
        self._is_unsaved = False
        with suppress(asyncio.CancelledError):
            await self._file.keep(packed)
