"""Stopping a server ends its pending writes."""

import asyncio

import pytest

from svcmesh.net.rpc import OutcomeUnknownError
from tests.support.patience import until
from tests.svcmesh.store.server.group import group, propose, put


async def test_uncommitted_write_fails_with_an_unknown_outcome_when_the_leader_stops() -> None:
    async with group(None) as servers:
        leader = await servers.grow()
        servers.network.cut = {leader.id}
        last_index = leader.raft.log.last_index
        writing = asyncio.create_task(propose(leader, put("k", 1)))
        await until(lambda: leader.raft.log.last_index > last_index)
        await servers.stop(leader.id)
        with pytest.raises(OutcomeUnknownError, match="this server has stopped"):
            await writing
