"""Replicates the service mesh state from the primary datacenter.

All datacenters share one trust domain and one set of intentions. The leader of a secondary
datacenter fetches the records and has the primary sign an intermediate CA. If the primary is
unreachable, the mesh keeps working, but intentions and configuration entries cannot be changed.
"""

import asyncio
import logging
import time
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.agent_tokens import TokenKind
from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.resolver import AclResolver
from svcmesh.acl.token_sync import NOTHING, StateRevision
from svcmesh.agent.acl.acl_replication import check_secret
from svcmesh.api.components import AclReplicationStatus
from svcmesh.cluster.wan.calls.rpc import DatacenterRpc
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.failure_streak import FailureStreak
from svcmesh.mesh.records import (
    AUTHORITY,
    CertificateAuthority,
    Key,
    Record,
    key_of,
    unpack_records_untrusted,
)
from svcmesh.mesh.replica import WAIT_S, unpack_update_untrusted
from svcmesh.mesh.serving import MeshEndpoint, MeshStore, packed_update
from svcmesh.mesh.state import wait_for
from svcmesh.mesh.table import MeshTable
from svcmesh.net.rpc import AllowedCallers, ErrorCode, Rpc, RpcError, RpcMethods
from svcmesh.store.forwarding.forwarder import for_rpc, wait_limit_s

logger = logging.getLogger("mesh")

TIMEOUT_S: Final = 10.0
RETRY_S: Final = 5.0
PAUSE_S: Final = 0.5
REQUIRED_ACCESS: Final = RequiredAccess(Resource.OPERATOR, AccessLevel.WRITE)
OPERATION: Final = "service mesh replication to another datacenter"
"""Describes the operation in the log line of a denial."""


class PollPrimaryMesh(Rpc[bytes], frozen=True):
    """A blocking query for the primary's mesh changes. The response is a packed `MeshUpdate`.

    The handler authorizes the token in the request.
    """

    METHOD = "mesh.copy-primary"
    CALLERS = AllowedCallers.ALL

    secret: str
    index: int
    changed_ms: int


class SignIntermediate(Rpc[str], frozen=True):
    """Has the primary sign a datacenter's intermediate CA. The response is in PEM.

    The handler authorizes the token in the request.
    """

    METHOD = "mesh.certify"
    CALLERS = AllowedCallers.ALL

    secret: str
    datacenter: str
    public_key: bytes


class PrimaryMesh:
    """Serves mesh records and signs intermediate CAs for secondary datacenters."""

    def __init__(
        self, store: MeshStore, endpoint: MeshEndpoint, resolver: AclResolver | None
    ) -> None:
        self._store, self._endpoint, self._resolver = store, endpoint, resolver

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods that servers in other datacenters may call."""
        return {
            **PollPrimaryMesh.handled_by(self._copy),
            **SignIntermediate.handled_by(self._certify),
        }

    async def _copy(self, request: PollPrimaryMesh, timeout_s: float) -> bytes:
        await self._check(request.secret)
        revision: StateRevision = (request.index, request.changed_ms)
        # A lagging follower would move the secondary back to older records.
        await for_rpc(self._store.read())
        try:
            await self._endpoint.authority()
        except SvcmeshError as error:
            raise RpcError(ErrorCode.UNSIGNED, str(error)) from error
        wait_s = min(WAIT_S, wait_limit_s(timeout_s))
        await wait_for(self._store, lambda table: table.revision != revision, wait_s=wait_s)
        update = await packed_update(self._store, revision, has_config=True)
        # The token may have been revoked during any of these waits.
        await self._check(request.secret)
        return update

    async def _certify(self, request: SignIntermediate, _: float) -> str:
        await self._check(request.secret)
        from svcmesh.mesh.certificates import certify_authority

        # A follower may not have applied the latest CA rotation, or the token's revocation.
        await for_rpc(self._store.read())
        await self._check(request.secret)
        try:
            authority = await self._endpoint.authority()
            return certify_authority(
                authority, request.public_key, datacenter=request.datacenter, now_utc=time.time()
            )
        except SvcmeshError as error:
            raise RpcError(ErrorCode.UNSIGNED, str(error)) from error

    async def _check(self, secret: str) -> None:
        if self._resolver is not None:
            await check_secret(self._resolver, secret, REQUIRED_ACCESS, OPERATION)


class MeshReplicator:
    """Replicates mesh records from the primary datacenter while this server is the leader."""

    def __init__(
        self,
        store: MeshStore,
        remote: DatacenterRpc,
        resolver: AclResolver | None,
        *,
        primary: str,
        datacenter: str,
        status: AclReplicationStatus | None,
    ) -> None:
        """Create a replicator from the datacenter `primary` to the local one, `datacenter`.

        A lasting denial of the replication token is recorded in `status`.
        """
        self._status = status or AclReplicationStatus()
        self._store, self._remote, self._resolver = store, remote, resolver
        self._primary, self._datacenter = primary, datacenter

    async def run(self) -> None:
        """Replicate until cancelled.

        The caller must restart this after a local snapshot restore. After a successful round, only
        later changes in the primary are fetched, so the restored records would not be corrected.
        """
        version, failures = NOTHING, FailureStreak()
        logged: tuple[int, str] | None = None
        while True:
            pause_s, denial = PAUSE_S, ""
            if self._store.is_leader:
                try:
                    version, logged = await self._replicate(version), None
                    failures.end()
                except SvcmeshError as error:
                    version, pause_s = NOTHING, RETRY_S
                    level = failures.record_for_log(now=time.monotonic())
                    if level == logging.WARNING:
                        denial = _denial(error)
                    if (level, str(error)) != logged:
                        logged = level, str(error)
                        logger.log(
                            level, "mesh replication from %s failed: %s", self._primary, error
                        )
            else:
                version = NOTHING
            self._status.mesh_denial = denial
            await asyncio.sleep(pause_s)

    def _secret(self) -> str:
        return "" if self._resolver is None else self._resolver.tokens.get(TokenKind.REPLICATION)

    async def _call_primary[Result](self, request: Rpc[Result], *, waits_s: float = 0.0) -> Result:
        return await self._remote.call(
            self._primary, request, timeout_s=TIMEOUT_S + waits_s, waits_s=waits_s
        )

    async def _replicate(self, version: StateRevision) -> StateRevision:
        """Wait for changes after `version`, apply them locally, and return the new version.

        Raises:
            SvcmeshError: The changes cannot be fetched or written.
        """
        poll = PollPrimaryMesh(self._secret(), *version)
        found = unpack_update_untrusted(await self._call_primary(poll, waits_s=WAIT_S))
        remote = {key_of(record): record for record in unpack_records_untrusted(found.records)}
        local = await self._store.read()
        if not self._store.is_leader:
            # Leadership was lost during the query. Applying the response could overwrite newer
            # records, which the new leader would not fetch again.
            return NOTHING
        written = [
            record for key, record in remote.items() if key != AUTHORITY and _differs(local, record)
        ]
        deleted: list[Key] = [key for key in found.gone if local.get(key) is not None]
        if found.is_whole:
            known = map(key_of, local.every())
            deleted = [key for key in known if key not in remote and key != AUTHORITY]
        # Until it is replaced, an edited intention may have the names that another one has taken.
        deleted += [key for key in map(key_of, written) if local.get(key) is not None]
        authority = remote.get(AUTHORITY)
        if isinstance(authority, CertificateAuthority):
            changed = await self._intermediate_ca(local.authority, authority)
            if _differs(local, changed):
                written.append(changed)
        if written or deleted:
            await self._store.change(written, deleted)
        return found.revision

    async def _intermediate_ca(
        self, local: CertificateAuthority | None, primary: CertificateAuthority
    ) -> CertificateAuthority:
        """Return the CA record for this secondary datacenter, based on the primary's.

        Keep the local intermediate CA if the primary's active root is unchanged, signed it and
        expires no later. Otherwise, request a new intermediate CA. This replaces one that was
        imported from Consul, which by default expires after a year.

        Raises:
            SvcmeshError: The new intermediate CA was not signed by the primary's active root.
        """
        from svcmesh.mesh.certificates import (
            expiry_s_utc,
            is_from_active_root,
            make_key,
            public_key,
        )

        changed = replace(primary, create_index=0, modify_index=0)
        if (
            local is not None
            and local.roots[:1] == primary.roots[:1]
            and is_from_active_root(local.intermediate, primary)
            and expiry_s_utc(local.intermediate) >= primary.roots[0].ends_s_utc
        ):
            return replace(changed, key=local.key, intermediate=local.intermediate)
        key = make_key()
        request = SignIntermediate(self._secret(), self._datacenter, public_key(key))
        intermediate = await self._call_primary(request)
        if not is_from_active_root(intermediate, primary):
            raise SvcmeshError("the new intermediate CA is not signed by the primary's active root")
        return replace(changed, key=key, intermediate=intermediate)


def _denial(error: SvcmeshError) -> str:
    """Return the primary's reason for refusing the token, or "" for any other error."""
    return error.text if isinstance(error, RpcError) and error.code == ErrorCode.REFUSED else ""


def _differs(table: MeshTable, record: Record) -> bool:
    before = table.get(key_of(record))
    return before is None or replace(before, create_index=0, modify_index=0) != replace(
        record, create_index=0, modify_index=0
    )
