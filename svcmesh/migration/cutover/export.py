"""Exports the svcmesh store in Consul's snapshot format, for a rollback.

IDs, secrets, indexes and locks are preserved, so sessions and check-and-set indexes stay valid.
"""

import tempfile
import time
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, starmap
from typing import BinaryIO, Final

import msgspec
from msgspec import Struct

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.records import ANONYMOUS, GLOBAL_READ_ONLY, Role, Token, kind_of, newer_field
from svcmesh.catalog.view.index_range import ABOVE_ALL_AGENTS
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.phrases import join_truncated
from svcmesh.migration.cutover.consul import (
    AclsDisabledError,
    ConsulError,
    ReadResult,
    check_reads_all,
)
from svcmesh.migration.cutover.non_kv_records import read_non_kv_records
from svcmesh.migration.cutover.request import CutoverContext
from svcmesh.migration.cutover.rollback_records import RollbackRecords
from svcmesh.migration.snapshot import writing
from svcmesh.migration.snapshot.acl import BOOTSTRAP
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.nodes import describe_record
from svcmesh.migration.snapshot.stream import RawRecord, decode_strings
from svcmesh.services.definitions.consul_versions import release_of, too_new_for
from svcmesh.store.state import Row
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.records import MODIFY_INDEX

TABLES: Final = (
    "kvs", "tombstones", "sessions", "prepared-queries", "acl-tokens", "acl-policies", "acl-roles",
    "acl-binding-rules", "acl-auth-methods",
)  # fmt: skip
"""Tables whose index is raised, so that blocking queries with a svcmesh index miss no change."""

NAMED_MAX: Final = 10
"""How many catalog records that block a rollback are listed in the error message."""


Span = tuple[int, int]
"""The start and end offsets of a byte range in a file."""


class ExportedState(Struct):
    """Exported records in an anonymous temporary file, which the owner must close."""

    file: BinaryIO
    size_bytes: int
    index: int = 0
    """The snapshot's index, which is at least as high as any that svcmesh has returned."""
    gone: list[Span] = []
    """The byte ranges of the pre-exported KV entries that have since changed or been deleted."""


class KeyPreExport:
    """Tracks the KV entries exported before requests are paused, which keeps the pause short."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[int, Span]] = {}
        """Each key's modify index and byte range in the pre-export."""

    def pack(self, rows: Iterable[Row]) -> Iterator[bytes]:
        """Yield each row as a Consul KV record, and remember its index and position."""
        at = 0
        for row in rows:
            packed = writing.key(row)
            self._known[row[0]] = row[MODIFY_INDEX], (at, at + len(packed))
            at += len(packed)
            yield packed

    def pack_changed(self, rows: Iterable[Row], gone: list[Span]) -> Iterator[bytes]:
        """Yield records for the rows that are new or changed since `pack`.

        The byte ranges of replaced and deleted entries are appended to `gone`.
        """
        unseen = dict(self._known)
        for row in rows:
            index, span = unseen.pop(row[0], (0, None))
            if index != row[MODIFY_INDEX]:
                yield writing.key(row)
                if span is not None:
                    gone.append(span)
        gone += (span for _, span in unseen.values())


class LocalStoreReader:
    """Implements `non_kv_records.Reads` with this server's own HTTP API handlers."""

    def __init__(self, agent: CutoverContext, token: str) -> None:
        self._read, self._token = agent.read, token

    async def get(self, path: str, *_: str, at: str = "") -> ReadResult:
        """Read `path` from this server. Flags and `at` are ignored, and the index is always 0."""
        del at
        try:
            response = await self._read(path, self._token)
        except SvcmeshError as error:
            if error.http_status == 401:
                raise AclsDisabledError(str(error)) from error
            raise ConsulError(f"{path}: {error}") from error
        return ReadResult(msgspec.json.decode(response.body), 0)


async def export_keys(agent: CutoverContext, pre_export: KeyPreExport) -> ExportedState:
    """Export all KV entries in Consul's snapshot format, ahead of pausing requests.

    `pre_export` records what was exported, so that `export_rest` can add later changes.
    """
    await agent.server.consensus.wait_until_readable()
    file = await in_thread(partial(_write, pre_export.pack(_rows(agent))))
    return ExportedState(file, file.tell())


def _rows(agent: CutoverContext) -> Iterator[Row]:
    """Return an iterator over the current KV entries, to be consumed in a worker thread."""
    batches = agent.server.state.keys.walk().batches()
    return chain.from_iterable(agent.server.consensus.on_loop.chunks(batches))


async def export_rest(
    agent: CutoverContext, rollback_records: RollbackRecords, token: str, pre_export: KeyPreExport
) -> ExportedState:
    """Export the rest of the store in Consul's snapshot format, after `export_keys`.

    The result has all non-KV records, and the KV entries that have changed since then.

    Raises:
        SvcmeshError: A read failed, `token` lacks permissions, tokens exist but ACLs are off,
            or an ACL or catalog record uses a field that cannot be rolled back to Consul.
    """
    server, config = agent.server, agent.config()
    state, access = server.state, server.state.part(AclComponent)
    for record in access.every():
        if field := newer_field(record):
            raise SvcmeshError(
                f"{kind_of(record)} {record.id} has {field}, which a rollback to Consul does not "
                "support: replace it with policies or identities first"
            )
    has_tokens = any(
        isinstance(record, Token) and record.id != ANONYMOUS for record in access.every()
    )
    if has_tokens and not config.acl.enabled:
        raise SvcmeshError(
            "ACLs are disabled on this server, so the rollback would lose all tokens: set "
            "acl.enabled as on the Consul servers"
        )
    if has_tokens:
        secret, wall_ms = token or config.acl.tokens.default, time.time_ns() // 1_000_000
        check_reads_all(access.authorizer_for(secret, wall_ms=wall_ms) or Authorizer(()))
    store = LocalStoreReader(agent, token)
    non_kv = await read_non_kv_records(store, {}, datacenter=config.datacenter, at="")
    if not _uses_read_only_policy(access):
        # Consul 1.8 has no such policy, and later releases create it themselves.
        own = (RecordType.POLICY, GLOBAL_READ_ONLY.encode())
        non_kv = [record for record in non_kv if (record.type, record.value.get(b"ID")) != own]
    _check_catalog_fields(non_kv, rollback_records)
    # Consul blocks a query until its own index is higher, and each agent has its own catalog index.
    index = max(state.index, agent.catalog.view.index, ABOVE_ALL_AGENTS)
    after = [
        bytes([type_]) + packed
        for type_, packed in rollback_records.records
        if type_ != RecordType.AUTH_METHOD
    ]
    after += [writing.table_index(table, index) for table in TABLES]
    if access.bootstrap_index:
        after.append(writing.table_index(BOOTSTRAP.decode(), access.bootstrap_index))
    await server.consensus.wait_until_readable()
    gone = list[Span]()
    records = chain(
        [writing.header(index)],
        map(writing.api_record, rollback_records.originals(non_kv)),
        pre_export.pack_changed(_rows(agent), gone),
        starmap(writing.deleted_key, state.keys.deletions()),
        after,
    )
    file = await in_thread(partial(_write, records))
    return ExportedState(file, file.tell(), index, gone)


def _check_catalog_fields(records: Iterable[RawRecord], rollback_records: RollbackRecords) -> None:
    """Raise `SvcmeshError` if a Consul server would drop a field of a node, service or check."""
    known = [voter.version for voter in rollback_records.voters if voter.version]
    oldest = min(known, key=release_of, default="")
    problems = list[str]()
    for record in records:
        if record.type == RecordType.NODE:
            raw = record.value
            fields = decode_strings(raw[b"Service"] or raw[b"Check"] or raw)
            problems += (f"{describe_record(raw)}: {why}" for why in too_new_for(oldest, fields))
    if problems:
        listed = join_truncated(problems, NAMED_MAX, separator="\n")
        raise SvcmeshError(f"the store cannot be rolled back until these are changed\n{listed}")


def _uses_read_only_policy(access: AclComponent) -> bool:
    holders = (record for record in access.every() if isinstance(record, Token | Role))
    return any(GLOBAL_READ_ONLY in holder.policies for holder in holders)


def _write(records: Iterable[bytes]) -> BinaryIO:
    """Write `records` to a temporary file. Blocks, mostly on generating the records."""
    file: BinaryIO = tempfile.TemporaryFile()  # noqa: SIM115  # the caller closes it
    try:
        file.writelines(records)
        file.flush()
    except BaseException:
        file.close()
        raise
    return file
