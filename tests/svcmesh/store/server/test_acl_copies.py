"""Which tokens a restarted server's private copies of its ACLs contain."""

import asyncio

import pytest

from svcmesh.acl.records import Token
from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import (
    CutoverClose,
    CutoverSet,
    KvSet,
    RestoreAbove,
    RestoreBegin,
    RestoreEnd,
    RestoreMoved,
    RestorePart,
)
from svcmesh.store.state.machine import RESTORE_IDLE_MS
from tests.support.virtual import in_virtual_time
from tests.svcmesh.store.restarted import create, delete, narrow, restarted, state_after

KEY = KvSet("access.set", b"value", 0)
BACKUP = b"".join(state_after([*[KEY] * 99, create("restored")]).freeze())
UPLOAD = [RestoreBegin("id"), RestorePart("id", BACKUP)]


def managers(acls):
    """Return the secret IDs of the management tokens."""
    return {token.secret for token in acls.all(Token) if token.policies}


async def hinted(server):
    await server.hinted_acls.settle()
    return managers(server.hinted_acls.copy.acls)


def logged(server):
    acls = run_to_completion(server.logged_acls.read())
    return acls and managers(acls)


@in_virtual_time
async def test_copies_change_neither_raft_nor_the_store():
    async with restarted(
        snapshot=[create("a")], committed=[KEY, create("b")], uncommitted=[delete("a"), create("c")]
    ) as server:
        assert (await hinted(server), logged(server)) == ({"a", "b"}, {"b", "c"})
        assert managers(server.state.part(AclComponent)) == {"a"}
        assert server.consensus.applied == server.consensus.raft.log.commit == 1


LOGS = {
    "rejected commands": ([create("a"), b"\xc1", narrow("a", 7)], {"a"}),
    "restore": ([create("a"), *UPLOAD, RestoreEnd("id"), create("b")], {"restored", "b"}),
    "raised indexes": ([*UPLOAD, RestoreAbove("id"), create("a"), narrow("a", 102)], {"restored"}),
    "expired restore": (
        [create("a"), *UPLOAD, encode_command(KEY, wall_ms=2 * RESTORE_IDLE_MS), RestoreEnd("id")],
        {"a"},
    ),
    "closed store": (
        [
            *(CutoverSet(0, "moving"), *UPLOAD, RestoreMoved("id", 1)),
            *(CutoverSet(2, "returning"), CutoverClose(3), create("rejected")),
            *(CutoverSet(3, "svcmesh"), create("accepted")),
        ],
        {"restored", "accepted"},
    ),
}


@pytest.mark.parametrize(("log", "expected"), LOGS.values(), ids=LOGS)
@in_virtual_time
async def test_copies_agree_with_the_store_wherever_the_snapshot_ends(log, expected):
    assert managers(state_after(log).part(AclComponent)) == expected
    for end in range(len(log)):
        async with restarted(snapshot=log[:end], committed=log[end:]) as server:
            logged(server)
            assert await hinted(server) == logged(server) == expected, end
            assert not server.hinted_acls.copy.state.keys.get(KEY.key)


@pytest.mark.parametrize("end", [RestoreEnd, RestoreAbove])
@in_virtual_time
async def test_logged_acls_are_unknown_until_a_restore_is_committed(end):
    async with restarted(committed=[create("a")], uncommitted=[*UPLOAD, end("id")]) as server:
        assert (await hinted(server), logged(server)) == ({"a"}, None)
        server.hear_leader()
        await asyncio.sleep(1)
        assert (await hinted(server), logged(server)) == ({"a"}, {"restored"})


@pytest.mark.parametrize("change", [delete("a"), RestoreEnd("id")])
@in_virtual_time
async def test_change_counts_as_unapplied_until_it_is_replaced_or_committed(change):
    async with restarted(committed=[create("a")]) as server:
        await server.catch_up()

        async def has_changes_after(*commands, **options):
            server.hear_leader(*commands, **options)
            await asyncio.sleep(1)
            return server.logged_acls.has_unapplied_changes()

        assert not await has_changes_after(KEY, commits=False)
        assert await has_changes_after(change, commits=False)
        assert await has_changes_after(KEY, commits=False)
        assert not await has_changes_after(KEY, KEY, KEY, after=1, term=3, commits=False)
        assert await has_changes_after(change, KEY, KEY, after=1, term=4, commits=False)
        assert not await has_changes_after(term=4)
        assert not await has_changes_after(change, term=4)


@in_virtual_time
async def test_hint_for_another_log_is_ignored():
    async with restarted(snapshot=[create("a")], committed=[create("b")], hint_term=2) as server:
        assert await hinted(server) == {"a"}


@in_virtual_time
async def test_logged_acls_follow_a_leader_that_replaces_hinted_entries():
    async with restarted(committed=[create("a"), create("lost")]) as server:
        assert await hinted(server) == logged(server) == {"a", "lost"}
        server.hear_leader(create("b"), after=1)
        assert logged(server) == {"a", "b"}


@pytest.mark.parametrize(
    "end", [lambda server: server.catch_up(), lambda server: server.consensus.start_over()]
)
@in_virtual_time
async def test_hinted_copy_exists_from_three_seconds_until_it_is_obsolete(end):
    async with restarted(committed=[create("a")]) as server:
        await asyncio.sleep(2.9)
        assert server.hinted_acls.copy is None
        await asyncio.sleep(0.2)
        assert server.hinted_acls.copy is not None
        await end(server)
        assert server.hinted_acls.copy is None


@in_virtual_time
async def test_kv_writes_are_skipped():
    async with restarted(committed=[create("a"), KEY]) as server:
        await server.hinted_acls.settle()
        copy = server.hinted_acls.copy
        assert (copy.index, copy.state.index) == (2, 1)
