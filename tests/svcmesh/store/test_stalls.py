"""No store operation blocks the event loop for long.

Each of these scenarios took a second or more before it was made incremental.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.acl.records import Token
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.http.lists import Rows, encode
from svcmesh.raft.effects import Role
from svcmesh.raft.types import ServerId
from svcmesh.store.forwarding.local_reads import LocalReads
from svcmesh.store.forwarding.restore import PIECE_BYTES
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.results import ConsistencyMode, ReadResult
from svcmesh.store.server.consensus import Transport
from svcmesh.store.server.server import StoreServer
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent, pack_acls
from svcmesh.store.state.cluster_version import ACCESS_KEY
from svcmesh.store.state.commands import (
    AnyCommand,
    KvDeleteTree,
    KvSet,
    RestoreBegin,
    RestoreEnd,
    RestorePart,
    Transaction,
)
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.operations import KvOperation
from svcmesh.store.state.reads import AnyQuery, KvGet, KvKeys, KvList, ReadTransaction
from tests.support.builders import new_consensus
from tests.support.stalls import max_lines_per_iteration
from tests.svcmesh.store.in_contact import InContact
from tests.svcmesh.store.server.group import propose

KEYS = 30_000

LINES_MAX = 50_000
"""Most scenarios would run 200,000 lines or more without yielding."""

Ask = Callable[..., Awaitable[ReadResult]]


class Server:
    """A single-server Raft cluster with many keys in a hundred folders."""

    def __init__(self) -> None:
        self.store = StoreState()
        names = sorted(f"t/{number % 100}/{number}" for number in range(KEYS))
        self.store.keys.load((name, b"value", 0, 0, "", 1, 1) for name in names)
        self.store.keys.finish_loading(index=1, floor=1, forgotten=0)
        self.store.index = 1
        self.leads = asyncio.Event()
        self.consensus = new_consensus(
            ServerId("s"),
            self.store,
            MemoryDisk(),
            cast("Transport", SimpleNamespace()),
            on_role=lambda change: self.leads.set() if change.role is Role.LEADER else None,
        )
        self.reads = LocalReads(
            cast(
                "StoreServer",
                SimpleNamespace(
                    state=self.store, consensus=self.consensus, contact=InContact(), is_loaded=True
                ),
            )
        )

    async def query(self, query: AnyQuery, *, index: int = 0) -> ReadResult:
        return await self.reads.answer(query, mode=ConsistencyMode.STALE, index=index, wait_s=60.0)

    async def do(self, command: AnyCommand) -> Any:
        return await propose(self.consensus, encode_command(command, wall_ms=1))


@asynccontextmanager
async def a_server() -> AsyncIterator[Server]:
    server = Server()
    await server.consensus.bootstrap()
    await server.leads.wait()
    try:
        yield server
    finally:
        await server.consensus.close()


async def read_all(server: Server) -> None:
    assert len((await server.query(KvList("t/"))).value) == KEYS


async def list_folders(server: Server) -> None:
    assert len((await server.query(KvKeys("t/", "/"))).value) == 100


async def delete_all(server: Server) -> None:
    await server.do(KvDeleteTree("t/"))
    assert (await server.query(KvList("t/"))).value == []
    # This write waits for the deferred cleanup.
    await server.do(KvSet("t/new", b"", 0))
    assert [row[0] for row in (await server.query(KvList("t/"))).value] == ["t/new"]


async def read_all_in_a_transaction(server: Server) -> None:
    get_tree, write = (["get-tree", "t/", b"", 0, 0, ""], ["set", "new", b"", 0, 0, ""])
    results, _ = (await server.query(ReadTransaction([KvOperation(*get_tree)]))).value
    assert len(results) == KEYS
    _, (results, _) = await server.do(Transaction([get_tree, write]))
    assert len(results) == KEYS + 1


async def follow_all(server: Server) -> None:
    index = (await server.query(KvList("t/"))).index
    following = [asyncio.create_task(server.query(KvList("t/"), index=index)) for _ in range(100)]
    await asyncio.sleep(0.01)
    await server.do(KvSet("t/0/0", b"new", 0))
    answers = await asyncio.gather(*following)
    assert len({id(answer.value) for answer in answers}) == 1


async def follow_one_key(server: Server) -> None:
    await server.do(KvSet("k", b"", 0))
    index = (await server.query(KvGet("k"))).index
    following = []
    for number in range(2000):
        following.append(asyncio.create_task(server.query(KvGet("k"), index=index)))
        if number % 20 == 0:
            await asyncio.sleep(0)
    await server.do(KvSet("k", b"new", 0))
    assert {answer.value[1] for answer in await asyncio.gather(*following)} == {b"new"}


def with_many_tokens() -> bytes:
    tokens = (Token(f"token-{number}", f"secret-{number}") for number in range(KEYS))
    packed = pack_acls(tokens, index=1, bootstrap_index=1)
    return b"".join(StoreState().freeze({ACCESS_KEY: packed}))


async def restore_many_tokens(server: Server) -> None:
    state = await asyncio.to_thread(with_many_tokens)
    await server.do(RestoreBegin("r"))
    for start in range(0, len(state), PIECE_BYTES):
        await server.do(RestorePart("r", state[start : start + PIECE_BYTES]))
    await server.do(RestoreEnd("r"))
    assert server.store.part(AclComponent).token("secret-7", wall_ms=0) is not None


async def encode_many_lists(_: Server) -> None:
    lists = [Rows(range(100), lambda row: {"Number": row}, keep=bool) for _ in range(100)]
    await asyncio.gather(*(run_sliced(encode(each)) for each in lists))


@pytest.mark.parametrize(
    "situation",
    [
        read_all,
        pytest.param(list_folders, marks=pytest.mark.slow),
        pytest.param(delete_all, marks=pytest.mark.slow),
        read_all_in_a_transaction,
        pytest.param(follow_all, marks=pytest.mark.slow),
        pytest.param(follow_one_key, marks=pytest.mark.slow),
        pytest.param(restore_many_tokens, marks=pytest.mark.slow),
        encode_many_lists,
    ],
)
def test_event_loop_is_never_blocked_for_long(
    situation: Callable[[Server], Awaitable[None]],
) -> None:
    async def main(watch: Callable[[], None]) -> None:
        async with a_server() as server:
            await asyncio.sleep(0)
            watch()
            await situation(server)

    assert max_lines_per_iteration(main) < LINES_MAX
