"""Requests that a follower has forwarded to the former leader, when the leader changes."""

import asyncio
from types import SimpleNamespace

import pytest

from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import RpcClosedError
from svcmesh.store.server.server import StoreServer
from tests.support import virtual
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool, outcome_of
from tests.svcmesh.net.rpc.wire import raw


@pytest.mark.parametrize(("hung", "outcome_type"), [((), str), (("s0",), RpcClosedError)])
def test_pending_request_fails_only_if_the_former_leader_is_silent(hung, outcome_type):
    async def main():
        pool = SimulatedPool(lambda *_: asyncio.sleep(3, "applied"))
        pool.hung.update(hung)
        follower = object.__new__(StoreServer)
        follower._id, follower._last_leader = "s2", "s0"
        follower._calls, follower._tasks = pool, BackgroundTasks()
        follower._servers = SimpleNamespace(address_of=lambda name: (name, 8300))
        request = outcome_of(pool.call(("s0", 8300), raw("write"), timeout_s=10))
        follower._handle_role_change(SimpleNamespace(leader="s1"))
        assert isinstance(await request, outcome_type)

    virtual.run(main())
