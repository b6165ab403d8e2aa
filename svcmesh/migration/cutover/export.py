"""Our store as a state for Consul's servers: everything there is, so that they go on with it.

Ids, secrets, indexes and locks stay what they are: a session goes on, and a `cas` is still right.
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
from svcmesh.acl.records import ANONYMOUS, Token
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.migration.cutover.consul import (
    ConsulError,
    NoAccessControlError,
    Read,
    check_reads_all,
)
from svcmesh.migration.cutover.non_kv_records import read_others
from svcmesh.migration.cutover.request import CutoverContext
from svcmesh.migration.cutover.rollback_records import RollbackRecords
from svcmesh.migration.snapshot import writing
from svcmesh.migration.snapshot.acl import BOOTSTRAP
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.store.state import Row
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.records import MODIFY_INDEX

TABLES: Final = (
    "kvs", "tombstones", "sessions", "prepared-queries", "acl-tokens", "acl-policies", "acl-roles",
    "acl-binding-rules", "acl-auth-methods",
)  # fmt: skip
"""Who waits for a change of one of these asks with an index of ours, and may have missed one."""


Span = tuple[int, int]
"""From one byte of a file to another."""


class ExportedState(Struct):
    """A file without a name; to be closed by whoever has it."""

    file: BinaryIO
    size_bytes: int
    index: int = 0
    """Above all that anybody has seen here."""
    gone: list[Span] = []
    """What of the keys that were brought ahead does not count any more."""


class KeysAhead:
    """The keys that Consul's servers get while all goes on, so that little is left for the end."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[int, Span]] = {}
        """The index of each, and where it stands among them."""

    def pack(self, rows: Iterable[Row]) -> Iterator[bytes]:
        """All of them."""
        at = 0
        for row in rows:
            packed = writing.key(row)
            self._known[row[0]] = row[MODIFY_INDEX], (at, at + len(packed))
            at += len(packed)
            yield packed

    def pack_changed(self, rows: Iterable[Row], gone: list[Span]) -> Iterator[bytes]:
        """Those of all rows that are others by now; `gone` gets where the old ones stand."""
        left = dict(self._known)
        for row in rows:
            index, span = left.pop(row[0], (0, None))
            if index != row[MODIFY_INDEX]:
                yield writing.key(row)
                if span is not None:
                    gone.append(span)
        gone += (span for _, span in left.values())


class OwnStore:
    """Asked as Consul's servers are (`others.Reads`)."""

    def __init__(self, agent: CutoverContext, token: str) -> None:
        self._read, self._token = agent.read, token

    async def get(self, path: str, *_: str, at: str = "") -> Read:
        """Ask this server, always for what is there now."""
        del at
        try:
            response = await self._read(path, self._token)
        except SvcmeshError as error:
            if error.http_status == 401:
                raise NoAccessControlError(str(error)) from error
            raise ConsulError(f"{path}: {error}") from error
        return Read(msgspec.json.decode(response.body), 0)


async def compose_keys(agent: CutoverContext, ahead: KeysAhead) -> ExportedState:
    """Put all keys together; what is written meanwhile may be among them or not."""
    await agent.server.consensus.whole()
    file = await in_thread(partial(_write, ahead.pack(_rows(agent))))
    return ExportedState(file, file.tell())


def _rows(agent: CutoverContext) -> Iterator[Row]:
    """All keys as they are now, for another thread."""
    parts = agent.server.state.keys.walk().parts()
    return chain.from_iterable(agent.server.consensus.on_loop.parts(parts))


async def compose(
    agent: CutoverContext, left: RollbackRecords, token: str, ahead: KeysAhead
) -> ExportedState:
    """Put everything together but the keys that have not changed since.

    Raises:
        SvcmeshError: Something cannot be read; `token` may do too little.
    """
    server, config = agent.server, agent.config()
    state, access = server.state, server.state.part(AclComponent)
    has_tokens = any(isinstance(one, Token) and one.id != ANONYMOUS for one in access.every())
    if has_tokens and not config.acl.enabled:
        raise SvcmeshError(
            "access control is off here, and Consul's servers would lose all tokens: set "
            "acl.enabled as it is there"
        )
    if has_tokens:
        secret, wall_ms = token or config.acl.tokens.default, time.time_ns() // 1_000_000
        check_reads_all(access.rights_of(secret, wall_ms=wall_ms) or Authorizer(()))
    store = OwnStore(agent, token)
    others = await read_others(store, {}, datacenter=config.datacenter, at="")
    # Agents count the changes of what they know by themselves, those without a disk from the clock.
    index = max(state.index, agent.catalog.view.index, time.time_ns() // 1_000_000)
    after = [
        bytes([type_]) + packed for type_, packed in left.records if type_ != RecordType.AUTH_METHOD
    ]
    after += [writing.table_index(table, index) for table in TABLES]
    if access.bootstrap_index:
        after.append(writing.table_index(BOOTSTRAP.decode(), access.bootstrap_index))
    await server.consensus.whole()
    gone = list[Span]()
    records = chain(
        [writing.header(index)],
        map(writing.record_of_answer, left.originals(others)),
        ahead.pack_changed(_rows(agent), gone),
        starmap(writing.deleted_key, state.keys.deletions()),
        after,
    )
    file = await in_thread(partial(_write, records))
    return ExportedState(file, file.tell(), index, gone)


def _write(records: Iterable[bytes]) -> BinaryIO:
    """Write a file; blocking, and most of the work is to make the records."""
    file: BinaryIO = tempfile.TemporaryFile()  # noqa: SIM115  # the caller's
    try:
        file.writelines(records)
        file.flush()
    except BaseException:
        file.close()
        raise
    return file
