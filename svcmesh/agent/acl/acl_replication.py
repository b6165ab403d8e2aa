"""Replicates ACL policies, roles and global tokens from the primary datacenter.

The leader of a secondary datacenter runs a blocking query for the ID and digest of every record. It
fetches records that are missing or differ, and deletes those that the primary no longer has. Each
round is independent of earlier ones, so it also repairs the effects of a snapshot restore on either
side.

Whether a datacenter counts as replicated follows from its tokens (`AclComponent.is_replica`). That
needs no marker, so it also holds for the data of earlier releases, after a restore and on a new
server. The first round writes tokens last, and always writes the anonymous token.
"""

import asyncio
import logging
import time
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from svcmesh.acl.agent_tokens import TokenKind, TokenReplacedError
from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.records import (
    ANONYMOUS,
    KINDS,
    Policy,
    Record,
    Role,
    Token,
    decode_record_untrusted,
    digest_of,
    encode_record,
    is_global,
    kind_of,
)
from svcmesh.acl.resolver import (
    NOT_FOUND,
    NOT_REPLICATED,
    AclResolver,
    AclUnavailableError,
    UnknownTokenError,
)
from svcmesh.api.components import AclReplicationStatus
from svcmesh.cluster.wan.calls.rpc import DatacenterRpc
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.failure_streak import FailureStreak
from svcmesh.lib.loop.steps import Steps
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc import AllowedCallers, ErrorCode, Rpc, RpcError, RpcMethods, seconds_untrusted
from svcmesh.store.forwarding.acl import AclStore
from svcmesh.store.forwarding.forwarder import for_rpc, wait_limit_s
from svcmesh.store.results import StoreError
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclDelete, AclSet
from svcmesh.store.store import ConsistentStore

logger = logging.getLogger("acl")

PAUSE_S: Final = 0.25
"""Pause between rounds, because tokens are often created in bursts."""
RETRY_S: Final = 2.0
CHECK_S: Final = 30.0
"""How often a follower checks that it would be able to replicate."""
WAIT_S: Final = 60.0
TIMEOUT_S: Final = 10.0
RECORDS_MAX: Final = 500
DIGESTS_PER_STEP: Final = 100
REQUIRED_ACCESS: Final = RequiredAccess(Resource.ACL, AccessLevel.WRITE)
"""The permission needed to read token secrets."""
OPERATION: Final = "ACL replication to another datacenter"
"""Describes the operation in the log line of a denial."""

Key = tuple[str, str]
"""A record's kind and ID."""
_ANONYMOUS: Final[Key] = ("token", ANONYMOUS)


class Digests(Struct, frozen=True, array_like=True):
    """The kind, ID and digest of every global ACL record, as of `index`."""

    index: int
    rows: list[tuple[str, str, bytes]]


class ListDigests(Rpc[Digests], frozen=True):
    """A blocking query to the primary datacenter, which returns once its index differs.

    The handler authorizes the token in the request.
    """

    METHOD = "acl.digests"
    CALLERS = AllowedCallers.ALL

    secret: str
    index: int
    wait_s: float


class FetchRecords(Rpc[list[bytes]], frozen=True):
    """Fetches the encoded global ACL records that exist in the primary datacenter.

    The handler authorizes the token in the request.
    """

    METHOD = "acl.records"
    CALLERS = AllowedCallers.ALL

    secret: str
    keys: Annotated[list[Key], Meta(max_length=RECORDS_MAX)]


class ReplicationFailure(Struct, frozen=True, array_like=True):
    reason: str
    """Empty if replication works."""
    since_ns_utc: int
    has_replica: bool = True
    """False if the datacenter has never replicated ACLs."""
    mesh_denial: str = ""
    """See `AclReplicationStatus`."""


class GetReplicationFailure(Rpc[ReplicationFailure], frozen=True):
    """Asks the leader why ACL replication is failing. The response reveals no ACL data."""

    METHOD = "acl.copied"
    CALLERS = AllowedCallers.ALL

    unused: None
    hops: int


class AclReplicationEndpoint:
    """Serves ACL records from the primary datacenter to the servers of secondary datacenters."""

    def __init__(self, access: AclStore, resolver: AclResolver) -> None:
        self._access, self._resolver = access, resolver

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods that servers in other datacenters may call."""
        return {**ListDigests.handled_by(self.digests), **FetchRecords.handled_by(self.records)}

    async def digests(self, request: ListDigests, timeout_s: float) -> Digests:
        """Wait for a change, then list the global records' digests."""
        wait_s = seconds_untrusted(request.wait_s, max_s=min(WAIT_S, wait_limit_s(timeout_s)))
        await self._check(request.secret)
        part = await for_rpc(
            self._access.wait(lambda now: now.global_index != request.index, wait_s=wait_s)
        )
        await self._check(request.secret)
        # Read the index first, so that concurrent changes are reported by the next request.
        index = part.global_index
        found = await run_sliced(_digests(part))
        return Digests(index, [(kind, id_, digest) for (kind, id_), digest in found.items()])

    async def records(self, request: FetchRecords, _: float) -> list[bytes]:
        if not {kind for kind, _ in request.keys} <= KINDS.keys():
            raise RpcError(ErrorCode.REFUSED, f"{request.METHOD}: unknown record kind")
        await self._check(request.secret)
        part = await for_rpc(self._access.wait(lambda _: True, wait_s=0.0))
        # Catching up with the leader may have revoked the token.
        await self._check(request.secret)
        found = [part.find(kind, id_) for kind, id_ in request.keys]
        return [
            encode_record(record) for record in found if record is not None and is_global(record)
        ]

    async def _check(self, secret: str) -> None:
        await check_secret(self._resolver, secret, REQUIRED_ACCESS, OPERATION)


async def check_secret(
    resolver: AclResolver, secret: str, need: RequiredAccess, operation: str
) -> None:
    """Check that the token presented by another datacenter has the permission `need`.

    `operation` describes the request in the log.

    Raises:
        RpcError: The token is unknown, cannot be resolved, or lacks the permission.
    """
    try:
        token = await resolver.find(secret)
    except UnknownTokenError as error:
        resolver.denial_log.record_unknown_token(
            "another datacenter", f"denied {operation}", str(error)
        )
        raise RpcError(ErrorCode.REFUSED, str(error)) from error
    except AclUnavailableError as error:
        raise RpcError(ErrorCode.REFUSED, str(error)) from error
    if not token.authorizer.allows(*need):
        raise RpcError(ErrorCode.REFUSED, resolver.deny(token, need, operation))


class AclReplicator:
    """Replicates ACL records from the primary datacenter while this server is the leader."""

    def __init__(
        self, store: ConsistentStore, remote: DatacenterRpc, resolver: AclResolver, *, primary: str
    ) -> None:
        """Create the replicator. `primary` is the name of the primary datacenter."""
        self._store, self._remote, self._resolver, self._primary = store, remote, resolver, primary
        self.status = AclReplicationStatus()
        self._failures = 0
        """Number of consecutive failed attempts."""
        self._streak = FailureStreak()
        self._tried_at = -CHECK_S
        self._is_first_round = False
        """Whether this leader has begun the datacenter's first round, and not finished one."""

    @property
    def failure(self) -> ReplicationFailure:
        """This server's failure to replicate, or on a follower to reach the primary's ACLs."""
        reason = self._explain(self.status.failure)
        return ReplicationFailure(
            reason,
            self.status.failing_since_ns_utc,
            self._has_replica,
            self._explain(self.status.mesh_denial),
        )

    def _explain(self, error: str) -> str:
        if error == NOT_FOUND:
            # Users and Consul's clients would take that text to mean their own token.
            return f"the replication token does not exist in {self._primary}"
        return error

    @property
    def _has_replica(self) -> bool:
        assert self._store.tokens is not None
        secret = self._resolver.tokens.get(TokenKind.REPLICATION)
        return self._store.tokens.is_replica(secret) and not self._is_first_round

    def explain_missing_replica(self) -> str:
        """Return why the primary's tokens are unknown here, or "" once they are replicated."""
        if self._has_replica:
            return ""
        text = f"{NOT_REPLICATED} from the primary datacenter {self._primary} yet"
        if not self.status.failure:
            return text
        return f"{text}: {self.failure.reason}. Run `svcmesh doctor` in the secondary for advice"

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods that agents in the local datacenter may call."""
        return GetReplicationFailure.handled_by(self._handle_status)

    async def run(self) -> None:
        """Replicate until cancelled. On a follower, only check that replication would work.

        The caller must restart this after a local snapshot restore. A restore can bring back
        revoked tokens, and the pending blocking query would delay their deletion by up to `WAIT_S`.
        """
        index = 0
        while True:
            pause_s = PAUSE_S
            try:
                async with self._resolver.tokens.in_use():
                    if self._store.access.is_leader:
                        index = await self._replicate(index)
                        self.status.index, self.status.succeeded_ns_utc = index, time.time_ns()
                        self._record_success()
                    else:
                        index, self._is_first_round = 0, False
                        await self._check_access()
            except TokenReplacedError:
                # The replication token changed, so check again with the new one.
                self._tried_at = -CHECK_S
            except SvcmeshError as error:
                if self._store.access.is_leader:
                    level = self._streak.record_for_log(now=time.monotonic())
                    reason = self._explain(str(error))
                    logger.log(level, "ACL replication from %s failed: %s", self._primary, reason)
                self._record_failure(str(error))
                index, pause_s = 0, RETRY_S
            await asyncio.sleep(pause_s)

    async def _check_access(self) -> None:
        """Test the replication token against the primary datacenter, at most every `CHECK_S`.

        Raises:
            SvcmeshError: The token is denied, or the primary datacenter is unreachable.
        """
        now = time.monotonic()
        if now - self._tried_at >= CHECK_S:
            await self._call_primary(FetchRecords(self._secret(), []))
            self._tried_at = now
            self._record_success()

    def _record_success(self) -> None:
        self.status.failure, self._failures = "", 0
        self._streak.end()

    def _record_failure(self, reason: str) -> None:
        status = self.status
        status.failed_ns_utc = time.time_ns()
        self._failures += 1
        if self._failures == 1:
            status.failing_since_ns_utc = status.failed_ns_utc
        else:
            # Report only repeated failures. A single one may be a server that just stopped.
            status.failure = reason

    async def _handle_status(self, request: GetReplicationFailure, _: float) -> ReplicationFailure:
        if self._store.access.is_leader:
            return self.failure
        return await for_rpc(self._store.access.forward(request, is_write=False))

    async def _call_primary[Result](self, request: Rpc[Result], *, waits_s: float = 0.0) -> Result:
        return await self._remote.call(
            self._primary, request, timeout_s=TIMEOUT_S + waits_s, waits_s=waits_s
        )

    def _secret(self) -> str:
        """Return the replication token. Raise SvcmeshError if none is set."""
        secret = self._resolver.tokens.get(TokenKind.REPLICATION)
        if not secret:
            raise SvcmeshError(
                "acl.tokens.replication is missing: set it to a token with acl:write and "
                "operator:write in the primary datacenter"
            )
        return secret

    async def _replicate(self, known_index: int) -> int:
        """Wait for a change after `known_index`, apply it locally, and return the new index.

        Raises:
            SvcmeshError: The records cannot be fetched or written.
        """
        request = ListDigests(self._secret(), known_index, WAIT_S)
        digests = await self._call_primary(request, waits_s=WAIT_S)
        remote = _digests_untrusted(digests)
        part = await self._store.access.read()
        local = await run_sliced(_digests(part))
        if not self._store.access.is_leader:
            # Leadership was lost during the query. Discard the digests, because the new leader may
            # have replicated newer records.
            return known_index
        self._is_first_round = not self._has_replica
        deleted = [key for key in local if key not in remote]
        for kind in KINDS:
            if ids := [id_ for record_kind, id_ in deleted if record_kind == kind]:
                await self._store.service.write(AclDelete(kind, ids))
        changed = [key for key, digest in remote.items() if local.get(key) != digest]
        if (shared := part.bootstrap_token) is not None:
            # The primary has this token too. Once rewritten, it counts as replicated.
            changed.append(("token", shared.id))
        if self._is_first_round or not part.has_global_tokens:
            changed = sorted({*changed, _ANONYMOUS}, key=lambda key: (key[0] == "token", key))
        rejection = ""
        for start in range(0, len(changed), RECORDS_MAX):
            fetch = FetchRecords(self._secret(), changed[start : start + RECORDS_MAX])
            for packed in await self._call_primary(fetch):
                record = decode_record_untrusted(packed)
                try:
                    await self._write(part, record, packed)
                except StoreError as error:
                    # Continue, because a later record may revoke a permission.
                    rejection = rejection or f"{kind_of(record)} {record.id}: {error}"
        self._is_first_round = False
        if rejection:
            raise StoreError(rejection)
        return digests.index

    async def _write(self, part: AclComponent, record: Record, packed: bytes) -> None:
        if isinstance(record, Token) and record.is_expired(wall_ms=time.time_ns() // 1_000_000):
            return
        if isinstance(record, Policy | Role):
            await self._free_name(part, record)
        before = part.find(kind_of(record), record.id)
        seen = 0 if before is None else before.modify_index
        await self._store.service.write(AclSet(packed, seen))

    async def _free_name(self, part: AclComponent, record: Policy | Role) -> None:
        """Resolve a name conflict before `record` is written.

        If a different local policy or role has the same name, it is temporarily renamed to its own
        ID. It has been renamed in the primary datacenter too, so replication soon gives it its real
        name.
        """
        holder: Policy | Role | None
        if isinstance(record, Policy):
            holder = part.named(Policy, record.name)
        else:
            holder = part.named(Role, record.name)
        if holder is not None and holder.id != record.id:
            renamed = encode_record(replace(holder, name=holder.id))
            await self._store.service.write(AclSet(renamed, holder.modify_index))


async def fetch_replication_failure(store: ConsistentStore) -> ReplicationFailure:
    """Ask the leader why ACL replication from the primary datacenter is failing.

    Raises:
        SvcmeshError: The leader did not respond.
    """
    return await store.access.forward(GetReplicationFailure(None, hops=0), is_write=False)


def _digests(part: AclComponent) -> Steps[dict[Key, bytes]]:
    """Compute the digests of all global ACL records incrementally."""
    found: dict[Key, bytes] = {}
    for number, record in enumerate(part.every()):
        if is_global(record):
            found[kind_of(record), record.id] = digest_of(record)
        if number % DIGESTS_PER_STEP == 0:
            yield
    return found


def _digests_untrusted(digests: Digests) -> dict[Key, bytes]:
    if not {kind for kind, _, _ in digests.rows} <= KINDS.keys():
        raise DecodeError("access-copy", "a record of an unknown kind")
    return {(kind, id_): digest for kind, id_, digest in digests.rows}
