"""Outage recovery, which is rejected while the other servers may be alive."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import cast

import pytest

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcPool, RpcRefusedError
from svcmesh.raft.types import Membership
from svcmesh.store.results import StoreError
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.peers_file import PeersFile
from svcmesh.store.server.recovery import Recovery
from tests.support.builders import new_peer_discovery
from tests.support.patience import until
from tests.svcmesh.net.rpc.wire import on_the_wire
from tests.svcmesh.store.server.group import IDS, QUICK, Group

OWN, *OTHERS = IDS


class Ports:
    """A fake RPC pool on which every call to another server fails."""

    def __init__(self, listens: bool | None) -> None:
        self.listens = listens

    @on_the_wire
    async def call(self, to: tuple[str, int], *_: object, **__: object) -> object:
        raise RpcRefusedError(f"cannot reach {to[0]}", is_listening=self.listens)


class Survivor:
    """The first of three servers, after the other two have stopped."""

    def __init__(self, consensus: Consensus, directory: Path) -> None:
        self.consensus, self._folder = consensus, directory
        self.presence = ServerLiveness.FAILED
        self.ports = Ports(listens=False)
        self.may_bootstrap = True

    def servers(self) -> list[KnownServer]:
        return [
            KnownServer(
                id_, f"n-{id_}", (f"10.0.0.{number}", 8300), 0,
                ServerLiveness.ALIVE if id_ == OWN else self.presence,
                store=StoreTag(1, self.consensus.raft.cluster_meta.cluster_id or "-"),
            )
            for number, id_ in enumerate(IDS)
        ]  # fmt: skip

    def recovery(self) -> Recovery:
        pool = cast("RpcPool", self.ports)
        discovery = new_peer_discovery(self.consensus, pool, self.servers)
        file = PeersFile.find(self._folder)
        return Recovery(
            self.consensus, pool, file, discovery, may_bootstrap=lambda: self.may_bootstrap
        )


def run(directory: Path, scenario: Callable[[Survivor], Awaitable[None]]) -> None:
    async def main() -> None:
        servers = Group(None, QUICK)
        try:
            first = await servers.grow()
            assert first.raft.members == Membership.of(set(IDS))
            for other in OTHERS:
                await servers.stop(other)
            await until(lambda: first.leader is None)
            await scenario(Survivor(first, directory))
        finally:
            for id_ in list(servers.network.servers):
                await servers.stop(id_)

    asyncio.run(main())


def test_server_recovers_alone_when_others_are_down(tmp_path: Path) -> None:
    async def scenario(left: Survivor) -> None:
        group = await left.recovery().recover_alone(left.servers())
        await until(lambda: left.consensus.is_leader)
        assert left.consensus.raft.cluster_meta.cluster_id == group

    run(tmp_path, scenario)


@pytest.mark.parametrize(
    ("presence", "listens", "expected"),
    [
        (ServerLiveness.ALIVE, None, "n-s1, n-s2 are alive"),
        (ServerLiveness.ALIVE, False, "n-s1, n-s2 are alive"),
        (ServerLiveness.FAILED, None, "raft/peers.json"),
    ],
)
def test_recovery_is_rejected_while_others_may_be_alive(
    tmp_path: Path, presence: ServerLiveness, listens: bool | None, expected: str
) -> None:
    async def scenario(left: Survivor) -> None:
        left.presence, left.ports.listens = presence, listens
        with pytest.raises(StoreError, match=expected):
            await left.recovery().recover_alone(left.servers())
        assert left.consensus.raft.members == Membership.of(set(IDS))

    run(tmp_path, scenario)


def test_peers_file_is_not_applied_while_it_omits_live_servers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "peers.json").write_text(json.dumps([{"id": OWN}]))

    async def scenario(left: Survivor) -> None:
        left.presence, left.ports.listens = ServerLiveness.ALIVE, None
        recovery = left.recovery()
        await recovery.recover_from_file(left.servers())
        assert "omits live servers (n-s1, n-s2)" in caplog.text
        # The initial gossip join is not over, and no server responds.
        left.presence, left.may_bootstrap = ServerLiveness.FAILED, False
        await recovery.recover_from_file(left.servers())
        assert recovery.has_peers_file
        # The outage cannot be confirmed, but the file is the operator's decision.
        left.may_bootstrap = True
        await recovery.recover_from_file(left.servers())
        assert not recovery.has_peers_file
        await until(lambda: left.consensus.is_leader)

    run(tmp_path, scenario)
