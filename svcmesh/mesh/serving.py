"""What a server does for the mesh of other agents: it gives the copy, and signs certificates.

Signing changes nothing in the store, so any one server can do it, also without a majority. Only the
authority itself takes one: it is made when somebody first asks for it.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from svcmesh.acl.authorizer import Resource
from svcmesh.acl.rpc_methods import Offers, RpcMethod, takes_named, takes_node
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.threads import imported
from svcmesh.mesh import replica
from svcmesh.mesh.records import (
    AUTHORITY,
    SETTINGS,
    CertificateAuthority,
    Key,
    Record,
    pack_records,
)
from svcmesh.mesh.state import MeshState, wait_for
from svcmesh.mesh.table import MeshTable
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.bodies import read_call_untrusted

logger = logging.getLogger("mesh")

SIGN: Final = "mesh.sign"
"""Asks for a certificate: [service, public key, whether a new root is why]; answers a packed
`Leaf`."""
GATHER_S: Final = 0.05
"""Changes that come within it are told together."""
RENEWED_PER_S: Final = 50
"""Certificates that are signed only because there is another root."""
RENEWAL_WAIT_S: Final = 5.0
RENEWED_BEFORE_S: Final = 365 * 86400.0
"""A root of ours has a successor so long before its end."""
LOOK_S: Final = 60.0


class MeshStore(MeshState, Protocol):
    """The mesh as a server has it."""

    async def read(self, *, index: int = 0, wait_s: float = 0.0) -> MeshTable:
        """All records as they are now; with `index` not before one changes, or `wait_s` is over.

        Raises:
            SvcmeshError: Nobody can be sure of them.
        """

    @property
    def leads(self) -> bool:
        """Whether we lead the servers."""

    async def change(
        self,
        written: Iterable[Record] = (),
        gone: Iterable[Key] = (),
        seen: Iterable[tuple[Key, int]] = (),
    ) -> bool:
        """Write and delete, if all records that were `seen` still have these indexes.

        Raises:
            SvcmeshError: Nobody leads, or it was refused.
        """


class MeshEndpoint:
    """What one server offers."""

    def __init__(
        self,
        store: MeshStore,
        *,
        datacenter: str,
        domains: Iterable[str],
        is_enabled: bool,
        primary: str = "",
    ) -> None:
        """Begin.

        Args:
            store: What there is.
            datacenter: Ours.
            domains: Those of DNS.
            is_enabled: Whether one may be made. One that came along from Consul signs in any case:
                there only its servers had to have the setting, and these may be others.
            primary: The data center whose root ours is below; empty: ours has its own.
        """
        self._primary = primary
        self._store, self._datacenter = store, datacenter
        self._domains, self._may_make = tuple(domains), is_enabled
        self._making: asyncio.Lock = asyncio.Lock()
        self._next_renewal_at = 0.0

    @property
    def is_enabled(self) -> bool:
        """Whether there is an authority, or will be with the first need for one."""
        return self._may_make or self._store.table.authority is not None

    @property
    def methods(self) -> Offers:
        """What other agents may call."""
        return {
            replica.METHOD: RpcMethod(self._tell, takes_node),
            SIGN: RpcMethod(self._sign, takes_named(Resource.SERVICE)),
        }

    async def authority(self) -> CertificateAuthority:
        """Who signs; made when there is none.

        Raises:
            SvcmeshError: It cannot be made now.
        """
        if (found := (await self._store.use()).authority) is not None:
            root = found.roots[0]
            if root.ends_s_utc <= time.time() and root.is_ours and not self._primary:
                return await self._replace_expired_root(found)
            return found
        if not self.is_enabled:
            raise NotEnabledError
        if self._primary:
            text = f"the authority of {self._primary} has not signed for this data center yet"
            raise SvcmeshError(text)
        async with self._making:
            while (found := self._store.table.authority) is None:
                # Later imports find it there: the first one would hold up the event loop.
                await imported("svcmesh.mesh.certificates")
                from svcmesh.mesh.certificates import make_authority

                made = make_authority(dict(SETTINGS), now_utc=time.time())
                await self._store.change([made], seen=[(AUTHORITY, 0)])
                # Another server may have been first; either way it is on its way to us.
                await wait_for(self._store, lambda table: table.authority is not None, wait_s=1.0)
        return found

    async def _replace_expired_root(self, expired: CertificateAuthority) -> CertificateAuthority:
        """Replace a root that expired while the cluster was off, without waiting for `run`."""
        async with self._making:
            if self._store.table.authority == expired:
                await imported("svcmesh.mesh.certificates")
                await self._renew(expired, time.time())
                await wait_for(self._store, lambda table: table.authority != expired, wait_s=1.0)
        return self._store.table.authority or expired

    async def sign(self, service: str, key: bytes) -> Body:
        """Sign a certificate, as `SIGN` answers it.

        Raises:
            SvcmeshError: There is no authority, or the name cannot be in one.
        """
        authority = await self.authority()
        await imported("svcmesh.mesh.certificates")
        from svcmesh.mesh.certificates import sign_leaf

        leaf = sign_leaf(
            authority,
            service,
            key,
            datacenter=self._datacenter,
            domains=self._domains,
            life_s=authority.leaf_life_s,
            now_utc=time.time(),
        )
        return msgspec.msgpack.encode(leaf)

    async def run(self) -> None:
        """Look after roots on the server that leads, until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            authority = self._store.table.authority
            if authority is None or self._primary or not self._store.leads:
                continue
            try:
                await self._renew(authority, time.time())
            except SvcmeshError as error:
                logger.warning("the roots of the service mesh are not renewed: %s", error)

    async def _renew(self, authority: CertificateAuthority, now: float) -> None:
        """Let go of roots that nobody needs, and have a next one before ours ends."""
        active, *former = authority.roots
        kept = [one for one in former if one.last_leaf_ends_s_utc > now]
        changed = replace(authority, roots=(active, *kept))
        if active.is_ours and active.ends_s_utc - now < RENEWED_BEFORE_S:
            from svcmesh.mesh.certificates import with_root

            life_s = authority.leaf_life_s
            changed = with_root(changed, "", "", leaf_life_s=life_s, now_utc=now)
        if changed != authority:
            await self._store.change([changed], seen=[(AUTHORITY, authority.modify_index)])

    async def _sign(self, body: Body, _: float) -> Body:
        service, key, is_for_root = read_call_untrusted(body, tuple[str, bytes, bool], SIGN)
        if is_for_root:
            await self._take_turn()
        try:
            return await self.sign(service, key)
        except SvcmeshError as error:
            raise RpcError("unsigned", str(error)) from error

    async def _take_turn(self) -> None:
        """Wait for one of the places that there are each second.

        Raises:
            RpcError: There are too many before.
        """
        now = asyncio.get_running_loop().time()
        at = max(now, self._next_renewal_at)
        if at - now > RENEWAL_WAIT_S:
            raise RpcError("busy", "too many certificates are asked for: try again later")
        self._next_renewal_at = at + 1 / RENEWED_PER_S
        await asyncio.sleep(at - now)

    async def _tell(self, body: Body, _: float) -> Body:
        """Answer what is new, when there is something or after `copy.WAIT_S`."""
        _, index, changed_ms = read_call_untrusted(body, tuple[str, int, int], replica.METHOD)
        edition = index, changed_ms
        if self.is_enabled and self._store.table.authority is None:
            try:
                await self.authority()
            except SvcmeshError as error:
                raise RpcError("unsigned", str(error)) from error
        await wait_for(self._store, _is_other(edition), wait_s=replica.WAIT_S)
        await asyncio.sleep(GATHER_S)
        return await packed_news(self._store, edition)


class NotEnabledError(SvcmeshError):
    """The servers are told not to sign anything."""

    def __init__(self) -> None:
        super().__init__("Connect must be enabled in order to use this endpoint")


def _is_other(edition: tuple[int, int]) -> Callable[[MeshTable], bool]:
    return lambda table: table.edition != edition


async def packed_news(store: MeshStore, edition: tuple[int, int]) -> bytes:
    """Encode the update for a replica at `edition`, without taking it back to an older state.

    Raises:
        RpcError: This server may be behind, and cannot confirm its state with a leader.
    """
    try:
        table = await store.use()
        if edition[0] > table.index:
            table = await store.read()
    except SvcmeshError as error:
        raise RpcError("no-leader", str(error)) from error
    return msgspec.msgpack.encode(news(table, edition))


def news(table: MeshTable, edition: tuple[int, int]) -> replica.MeshUpdate:
    """What is new to who knows an edition. Nobody but servers has the authority's key."""
    changed = table.changed_since(edition)
    if changed is None:
        records, gone = table.every(), list[Key]()
    else:
        records = [one for key in sorted(changed) if (one := table.get(key)) is not None]
        gone = sorted(key for key in changed if table.get(key) is None)
    told = [
        replace(one, key="") if isinstance(one, CertificateAuthority) else one for one in records
    ]
    return replica.MeshUpdate(table.edition, changed is None, pack_records(told), gone)
