"""When a restarted server applies and withdraws its saved commit hint."""

from contextlib import asynccontextmanager

import pytest

from svcmesh.raft.messages import AppendRequest, Heartbeat
from svcmesh.store.server.commit_hint import SavedCommitHint
from svcmesh.store.state.machine import StoreState
from tests.patience import until
from tests.svcmesh.store.server.test_consensus import IDS, group, propose, put


class Restarted:
    """A server whose hint covers the key `hinted`, but not the next entry, which sets `later`."""

    def __init__(self, servers, directory):
        self.consensus, self._machine = servers.start(IDS[0]), servers.machines[IDS[0]]
        self.is_replaced = False
        self.hint = SavedCommitHint(
            self.consensus, StoreState(), directory, is_replaced=lambda: self.is_replaced
        )

    async def keys_after_hint(self):
        self.hint.apply()
        await self.consensus.wait_for_replay()
        return self.keys

    @property
    def keys(self):
        return list(self._machine.values)


@asynccontextmanager
async def restarted(directory):
    async with group(directory) as servers:
        leader = await servers.grow()
        await propose(leader, put("hinted", 1))
        hint = SavedCommitHint(leader, StoreState(), directory, is_replaced=bool)
        await hint._save()
        await hint.close()
        await propose(leader, put("later", 1))
        for server in IDS:
            await servers.stop(server)
        server = Restarted(servers, directory)
        try:
            yield server
        finally:
            await server.hint.close()


async def test_hint_is_not_applied_while_a_leader_is_known(tmp_path):
    async with restarted(tmp_path) as server:
        server.consensus.handle_message(IDS[1], Heartbeat(term=9, commit=0, round=1))
        assert (await server.keys_after_hint(), server.consensus.relies_on_hint) == ([], False)


async def test_hint_is_withdrawn_after_a_recovery_without_this_server(tmp_path):
    async with restarted(tmp_path) as server:
        assert await server.keys_after_hint() == ["hinted"]
        assert server.consensus.relies_on_hint
        server.is_replaced = True
        for _ in range(2):
            assert (await server.keys_after_hint(), server.consensus.relies_on_hint) == ([], False)
        assert server.consensus.applied == server.consensus.raft.log.commit == 0


@pytest.mark.parametrize(("is_confirmed", "keys"), [(False, []), (True, ["hinted", "later"])])
async def test_leader_can_dispute_only_a_hint_that_is_not_confirmed(tmp_path, is_confirmed, keys):
    async with restarted(tmp_path) as server:
        consensus = server.consensus
        await server.keys_after_hint()
        if is_confirmed:
            last = consensus.raft.log.last_index
            consensus.handle_message(IDS[1], Heartbeat(term=9, commit=last, round=1))
            await until(lambda: consensus.applied == last)
        probe = AppendRequest(term=9, prev_index=0, prev_term=0, entries=(), commit=0)
        consensus.handle_message(IDS[1], probe)
        assert server.keys == keys
