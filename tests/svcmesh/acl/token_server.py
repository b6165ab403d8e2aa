"""A server from which a replica copies tokens."""

import asyncio
from collections.abc import Sequence
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.records import Policy, Token, encode_record
from svcmesh.acl.server_sync import ServerSync
from svcmesh.acl.token_cache import TokenCache
from svcmesh.acl.token_replica import TokenReplica
from svcmesh.acl.token_sync import TokenUpdate, hash_of
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.store.forwarding.token_sync_endpoint import TokenSyncEndpoint
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclDelete, AclSet, AnyCommand
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_rpc_pool
from tests.svcmesh.acl.token_lookups import READER
from tests.svcmesh.net.rpc.wire import handler_of
from tests.svcmesh.store.in_contact import InContact

SECRET = "7f3c9a52-1b0e-4d68-a4f7-c2e95b8d1036"
OTHER = "0b9d4e71-63fa-4c25-8e1b-5a7cf2d3e964"
TICKS = count(1)
"""Wall-clock times for commands."""


class Server:
    """A state machine with its token replication endpoint."""

    def __init__(self) -> None:
        self.state = StoreState()
        self.consensus = SimpleNamespace(
            is_leader=False, has_lease=True, leader="s1", has_caught_up=True
        )
        self.contact = InContact()
        self.endpoint = TokenSyncEndpoint(self)
        self.write(Policy("p", "p", text='key "k" { policy = "read" }'))

    def write(self, record: Policy | Token, expected: int = 0) -> None:
        self._apply(AclSet(encode_record(record), expected))

    def delete(self, accessor: str) -> None:
        self._apply(AclDelete("token", [accessor]))

    def _apply(self, command: AnyCommand) -> None:
        entry = encode_command(command, wall_ms=next(TICKS))
        verdict, value = self.state.apply(self.state.index + 1, entry)
        assert verdict == "ok"
        assert value

    async def sync(self, replica: TokenReplica) -> TokenUpdate:
        while True:
            answer = await handler_of(self.endpoint.methods, "acl.book")(
                ["n1", *replica.revision], 1.0
            )
            await replica.apply_untrusted(answer)
            await asyncio.sleep(0.001)  # Let the cached response expire.
            if replica.revision == self.state.part(AclComponent).revision:
                return TokenUpdate.unpack_untrusted(answer)


def own_tokens() -> AgentTokenStore:
    return AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))


def new_replica(
    disk: GroupCommitter,
    datacenter: str = "dc1",
    calls: Any = None,
    servers: Sequence[tuple[str, int]] = (),
    tokens: AgentTokenStore | None = None,
    default: AccessLevel = AccessLevel.DENY,
) -> TokenReplica:
    calls = calls or new_rpc_pool()
    cache = TokenCache(calls, lambda: servers, default=default, joined=partial(asyncio.sleep, 0))
    own = tokens or own_tokens()
    to_servers = ServerSync(calls, lambda: servers, own, node_name="n1", rng=Random(1))
    return TokenReplica(cache, to_servers, disk, datacenter=datacenter)


def may_read(known: TokenReplica, secret: str) -> bool:
    token = known.known(secret)
    return token is not None and token.authorizer.allows(Resource.KEY, AccessLevel.READ, "k")


def packed_update(
    index: int, *secrets: str, left_ms: int = 0, removed: Sequence[str] = ()
) -> bytes:
    """Return an incremental update with tokens that may read the key `k`."""
    tokens = [(hash_of(secret), f"of-{secret}", 0, left_ms) for secret in secrets]
    return TokenUpdate((index, 1), False, [READER], tokens, [*removed]).pack()
