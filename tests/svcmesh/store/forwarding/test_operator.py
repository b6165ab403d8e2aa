"""Raft operator commands on a three-server cluster."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from random import Random
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from svcmesh.net.rpc import RpcError
from svcmesh.store.forwarding.operator import RaftOperator
from svcmesh.store.forwarding.operator_messages import TransferLeadership, Transferred
from svcmesh.store.results import ConsistencyMode, NoLeaderError, StoreError
from svcmesh.store.server.cluster import RaftCluster
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_forwarder, new_raft_cluster, new_rpc_pool
from tests.support.patience import until
from tests.svcmesh.net.rpc.wire import handler_of
from tests.svcmesh.store.forwarding.known_servers import known_servers
from tests.svcmesh.store.server.group import IDS, Group, group


@asynccontextmanager
async def operating() -> AsyncIterator[tuple[Group, RaftOperator]]:
    """Yield a three-server cluster and the operator interface of its leader."""
    async with group(None) as servers:
        first = await servers.grow()
        store, pool = StoreState(), new_rpc_pool()
        forwarder = new_forwarder(pool, list, first, Random(1))
        cluster = new_raft_cluster(first, store, pool, known_servers, expects=3)
        yield servers, RaftOperator(forwarder, cluster, known_servers)
        await pool.close()


def run(scenario: Callable[[Group, RaftOperator], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60), operating() as (servers, operator):
            await scenario(servers, operator)

    asyncio.run(main())


def test_configuration_has_names_and_addresses_from_gossip() -> None:
    async def scenario(_: Group, operator: RaftOperator) -> None:
        found = await operator.configuration(ConsistencyMode.DEFAULT)
        assert [(s.id, s.name, s.address) for s in found.servers] == [
            (id_, f"n-{id_}", f"127.0.0.{number}:8300") for number, id_ in enumerate(IDS)
        ]
        assert [s.id for s in found.servers if s.is_leader] == [IDS[0]]

    run(scenario)


def test_server_that_is_elected_executes_its_pending_command(monkeypatch) -> None:
    async def scenario(_: Group, operator: RaftOperator) -> None:
        async def lose_former_leader(_: object) -> None:
            monkeypatch.undo()
            raise NoLeaderError

        monkeypatch.setattr(RaftCluster, "is_leader", False)
        monkeypatch.setattr(operator._leader_wait, "retry", lose_former_leader)
        found = await operator.configuration(ConsistencyMode.DEFAULT)
        assert [server.id for server in found.servers] == list(IDS)

    run(scenario)


def test_failed_server_is_unhealthy_and_failure_tolerance_is_zero() -> None:
    async def scenario(_: Group, operator: RaftOperator) -> None:
        while True:
            found = await operator.health()
            # On a busy machine, a healthy server may occasionally respond late.
            if [s.is_healthy for s in found.servers] == [True, True, False]:
                break
            await asyncio.sleep(0.01)
        assert (found.is_healthy, found.tolerance) == (False, 0)

    run(scenario)


@pytest.mark.parametrize(("kind", "value"), [("id", IDS[2]), ("address", "127.0.0.2:8300")])
def test_server_removal_is_committed_before_it_returns(kind: str, value: str) -> None:
    async def scenario(servers: Group, operator: RaftOperator) -> None:
        await operator.remove(kind, value)
        leader = await servers.leader()
        assert set(leader.raft.members.voters) == {IDS[0], IDS[1]}
        assert leader.raft.log.members_index <= leader.raft.log.commit
        with pytest.raises(StoreError, match=f'{kind} "{value}" was not found in the Raft conf'):
            await operator.remove(kind, value)

    run(scenario)


def test_leadership_is_transferred_only_to_another_voter() -> None:
    async def scenario(servers: Group, operator: RaftOperator) -> None:
        for wrong in ("nobody", IDS[0]):
            with pytest.raises(StoreError):
                await operator.transfer(wrong)
        assert await operator.transfer(IDS[2])
        await until(lambda: servers.network.servers[IDS[2]].is_leader)

    run(scenario)


def test_leadership_is_transferred_to_a_live_voter_by_default() -> None:
    async def scenario(servers: Group, operator: RaftOperator) -> None:
        assert await operator.transfer("")
        await until(lambda: servers.network.servers[IDS[1]].is_leader)

    run(scenario)


async def test_follower_forwards_a_transfer_to_a_server_named_stale() -> None:
    forwarder = MagicMock(call=AsyncMock(return_value=Transferred(is_done=True)))
    operator = RaftOperator(forwarder, MagicMock(is_leader=False), known_servers)
    await operator.configuration(ConsistencyMode.STALE)
    forwarder.call.assert_not_called()
    assert await operator.transfer("stale")
    assert forwarder.call.call_args.args == (TransferLeadership(("stale",), hops=0),)


def test_malformed_request_is_rejected() -> None:
    async def scenario(_: Group, operator: RaftOperator) -> None:
        for body in (None, ["remove"], ["nothing", [], 0], ["remove", ["id"], 0]):
            with pytest.raises(RpcError, match=r"Expected|Invalid value"):
                await handler_of(operator.methods, "raft.operate")(body, 1.0)

    run(scenario)
