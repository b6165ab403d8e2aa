"""Applying a large token update does not stall the event loop."""

import pytest

from svcmesh.acl.records import Token
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import TimeSlicer
from tests.svcmesh.acl.test_token_replica import OTHER, SECRET, Server, new_replica
from tests.svcmesh.net.rpc.wire import handler_of


async def test_update_pauses_when_its_time_slice_ends_and_takes_effect_all_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server, replica = Server(), new_replica(GroupCommitter(DataDir(None)))
    server.write(Token("a", SECRET, policies=("p",)))
    server.write(Token("b", OTHER, policies=("p",)))
    update = await handler_of(server.endpoint.methods, "acl.book")(["n1", *replica.revision], 1.0)
    during_pauses: list[object] = []

    async def pause(_: TimeSlicer) -> None:
        during_pauses.append(replica.known(SECRET) or replica.known(OTHER))

    monkeypatch.setattr(TimeSlicer, "should_pause", True)
    monkeypatch.setattr(TimeSlicer, "pause", pause)
    await replica.apply_untrusted(update)
    assert set(during_pauses) == {None}
    assert replica.known(SECRET)
    assert replica.known(OTHER)
