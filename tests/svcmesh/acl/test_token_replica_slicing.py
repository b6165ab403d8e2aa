"""Applying a large token update does not stall the event loop."""

import pytest

from svcmesh.acl.records import Token
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import TimeSlicer
from tests.svcmesh.acl.token_server import OTHER, SECRET, Server, new_replica, packed_update
from tests.svcmesh.net.rpc.wire import handler_of


async def test_update_pauses_when_its_time_slice_ends_and_takes_effect_all_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server, replica = Server(), new_replica(GroupCommitter(DataDir(None)))
    server.write(Token("a", SECRET, policies=("p",)))
    server.write(Token("b", OTHER, policies=("p",)))
    changes = await handler_of(server.endpoint.methods, "acl.book")(["n1", *replica.revision], 1.0)
    during_pauses: list[object] = []

    async def pause(_: TimeSlicer) -> None:
        during_pauses.append(replica.known(SECRET) or replica.known(OTHER))

    monkeypatch.setattr(TimeSlicer, "should_pause", True)
    monkeypatch.setattr(TimeSlicer, "pause", pause)
    await replica.apply_untrusted(changes)
    assert set(during_pauses) == {None}
    assert replica.known(SECRET)
    assert replica.known(OTHER)


async def test_save_pauses_and_writes_the_revision_that_it_began_with(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = new_replica(disk := GroupCommitter(DataDir(None)))
    await replica.apply_untrusted(packed_update(1, "a", "b"))

    async def pause(_: TimeSlicer) -> None:
        await replica.apply_untrusted(packed_update(2, removed=["of-a", "of-b"]))

    monkeypatch.setattr(TimeSlicer, "should_pause", True)
    monkeypatch.setattr(TimeSlicer, "pause", pause)
    await replica.save()
    # The file must not claim the new revision, or a restart would keep the removed tokens.
    assert (replica.revision, new_replica(disk).revision) == ((2, 1), (1, 1))
