"""Leadership transfers while a follower is unreachable."""

import asyncio
from unittest.mock import patch

from msgspec.structs import replace

from svcmesh.acl.records import Token, encode_record
from svcmesh.cluster.lan.servers import ServerLiveness
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclSet
from tests.support import virtual
from tests.svcmesh.store.forwarding.known_servers import known_servers
from tests.svcmesh.store.server.group import propose
from tests.svcmesh.store.servers import cluster


def test_expired_tokens_are_deleted_after_a_failed_transfer() -> None:
    async def scenario() -> None:
        async with cluster() as servers:
            leader = servers.leader.server
            token = AclSet(encode_record(Token("t1", "s1", expires_ns_utc=1)), 0)
            await propose(leader.consensus, encode_command(token, wall_ms=0))
            await asyncio.sleep(0.3)
            servers.isolate(servers.follower)
            assert leader.consensus.transfer(servers.follower.server.consensus.id)
            await asyncio.sleep(2)
            assert not leader.consensus.has_lease
            acls = leader.state.part(AclComponent)
            assert acls.get(Token, "t1") is not None
            # The test cluster has no cluster version.
            with patch("svcmesh.store.server.commands.LATEST", 0):
                reaping = asyncio.create_task(leader.tokens.run())
                await asyncio.sleep(2)
                reaping.cancel()
            assert acls.get(Token, "t1") is None

    virtual.run(scenario())


def test_transfer_avoids_a_silent_voter_that_gossip_lists_as_alive() -> None:
    async def scenario() -> None:
        async with cluster() as servers:
            alive = [replace(one, presence=ServerLiveness.ALIVE) for one in known_servers()]
            servers.leader.operator._known_servers = lambda: alive
            servers.isolate(servers.follower)
            await asyncio.sleep(0.5)
            assert await servers.leader.operator.transfer("")
            await asyncio.sleep(0.1)
            assert servers.other.server.consensus.is_leader

    virtual.run(scenario())
