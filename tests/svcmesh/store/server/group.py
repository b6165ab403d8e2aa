"""Real Raft drivers on a network in memory."""

import asyncio
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import msgpack

from svcmesh.errors import DecodeError
from svcmesh.lib.loop.callbacks import callback_to_future
from svcmesh.raft.cluster_meta import ClusterHeader
from svcmesh.raft.codec import pack_message, unpack_message_untrusted
from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import SendSnapshot
from svcmesh.raft.messages import Message
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.log.disk import MemoryDisk, RaftDisk
from svcmesh.store.server.consensus import Consensus
from tests.support.builders import new_consensus
from tests.support.patience import until

IDS = [ServerId(f"s{n}") for n in range(3)]
STEADY = RaftConfig(election_timeout_s=10.0, heartbeat_s=0.03, lease_s=7.0)
"""For tests without elections. The timeout outlasts any pause on a busy machine."""
QUICK = RaftConfig(election_timeout_s=1.0, heartbeat_s=0.05, lease_s=0.6)
"""For tests that need an election."""


async def propose(consensus: Consensus, command: bytes) -> object:
    return await callback_to_future(partial(consensus.begin, command))


class Register:
    """A state machine whose command [key, value] sets a key and returns the previous value."""

    def __init__(self) -> None:
        self.values: dict[str, int] = {}
        self.applied: list[int] = []

    def begin(self, index: int, command: bytes) -> Generator[None, None, object]:
        key, value = msgpack.unpackb(command)
        before = self.values.get(key)
        yield
        self.values[key] = value
        self.applied.append(index)
        return before

    @property
    def is_cleaned_up(self) -> bool:
        return True

    def clean_up(self, should_pause: Callable[[], bool]) -> None:
        raise AssertionError("there is nothing to do")

    is_restoring = False

    def freeze(self) -> Iterator[bytes]:
        return iter([msgpack.packb(self.values)])

    def load(self, state: Iterable[bytes]) -> dict[str, int]:
        try:
            values: dict[str, int] = msgpack.unpackb(b"".join(state))
        except ValueError as error:
            raise DecodeError("register", str(error)) from error
        return values

    def restore(self, loaded: dict[str, int]) -> None:
        self.values = loaded


class Network:
    """Delivers messages in the next loop iteration between running, connected servers."""

    def __init__(self) -> None:
        self.servers: dict[ServerId, Consensus] = {}
        self.cut: set[ServerId] = set()
        self.loses: Callable[[Message], bool] = lambda _: False

    def link(self, sender: ServerId) -> Link:
        return Link(self, sender)

    def reaches(self, sender: ServerId, to: ServerId) -> bool:
        return to in self.servers and not {sender, to} & self.cut


class Link:
    def __init__(self, network: Network, sender: ServerId) -> None:
        self._network, self._sender = network, sender

    def send(self, to: ServerId, message: Message, header: ClusterHeader | None) -> None:
        if self._network.loses(message):
            return
        packed = pack_message(message)
        asyncio.get_running_loop().call_soon(self._deliver, to, packed, header)

    def _deliver(self, to: ServerId, packed: list[object], header: ClusterHeader | None) -> None:
        if self._network.reaches(self._sender, to):
            message = unpack_message_untrusted(msgpack.unpackb(msgpack.packb(packed)))
            self._network.servers[to].handle_message(self._sender, message, header)

    async def send_snapshot_part(
        self, request: SendSnapshot, offset: int, part: bytes, *, is_last: bool
    ) -> bool:
        await asyncio.sleep(0)
        return self._network.reaches(self._sender, request.to) and await self._network.servers[
            request.to
        ].handle_snapshot_part(
            self._sender, request.term, offset, part, is_last=is_last, header=request.header
        )


class Group:
    """A test cluster whose servers store files under a directory, or in memory if None."""

    def __init__(self, directory: Path | None, config: RaftConfig) -> None:
        self._folder, self._config = directory, config
        self.network = Network()
        self.machines: dict[ServerId, Register] = {}

    def start(self, server: ServerId) -> Consensus:
        disk = MemoryDisk() if self._folder is None else RaftDisk(self._folder / server)
        self.machines[server] = Register()
        running = new_consensus(
            server, self.machines[server], disk, self.network.link(server), config=self._config
        )
        self.network.servers[server] = running
        return running

    async def stop(self, server: ServerId) -> None:
        await self.network.servers.pop(server).close()

    async def leader(self) -> Consensus:
        servers = self.network.servers
        await until(lambda: any(s.has_lease for s in servers.values()))
        return next(s for s in servers.values() if s.has_lease)

    async def grow(self) -> Consensus:
        """Bootstrap a cluster on the first server and add the others."""
        first = self.start(IDS[0])
        await first.bootstrap()
        await self.leader()
        for server in IDS[1:]:
            self.start(server)
            await until(lambda: not first.raft.log.members_index > first.raft.log.commit)
            voters = set(first.raft.members.voters)
            assert first.change_members(Membership.of(voters | {server})) is None
            await until(
                lambda server=server: first.raft.match_of(server) == first.raft.log.last_index
            )
        return first


@asynccontextmanager
async def group(directory: Path | None, config: RaftConfig = STEADY) -> AsyncIterator[Group]:
    servers = Group(directory, config)
    try:
        yield servers
    finally:
        for server in list(servers.network.servers):
            await servers.stop(server)


def put(key: str, value: int) -> bytes:
    return bytes(msgpack.packb([key, value]))
