"""The fast path for forwarded writes is used only if it can keep the regular path's guarantees."""

import msgpack

from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.store.forwarding.messages import ApplyWrites
from tests.support.patience import until
from tests.svcmesh.store.single_server import server_store

BODY = [[msgpack.packb(["kv.set", ["k", b"v", 0]])], 1]


async def test_fast_path_requires_a_leader_that_has_invalidated_unhealthy_sessions() -> None:
    store, replies = server_store(), list[object]()
    server, begin = store.server, authorized_methods(store.methods, None).direct[ApplyWrites.METHOD]
    try:
        assert not begin(BODY, replies.append)
        await server.consensus.bootstrap()
        await until(lambda: server.consensus.is_leader)
        assert not begin(BODY, replies.append)
        await server.session_invalidator.settle()
        assert begin(BODY, replies.append)
        await until(lambda: replies)
        assert replies == [[["ok", True]]]
    finally:
        await store.close()
