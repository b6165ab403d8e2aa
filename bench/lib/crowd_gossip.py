"""The network side of a crowd (`crowd.py`): thousands of members on one simulated host.

Each member has its own address, and a minimal gossip: it acks pings, refutes suspicions and answers
a push/pull. Members talk only to the one whole agent that joins them, and their CPU time is free.
"""

import asyncio
import socket
import uuid
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress

from gossip import PoolConfig
from gossip.errors import DecodeError
from gossip.swim.versions import own_vsn
from gossip.wire import (
    PacketCodec,
    Progress,
    StreamDecoder,
    StreamEncoder,
    decode_tags_untrusted,
    encode_message,
    encode_serf,
    encode_tags,
)
from gossip.wire import messages as wire
from svcmesh import __version__
from svcmesh.cluster.common.tags import local_tags
from tests.simulation.kernel.network import Host, network
from tests.simulation.kernel.processes import Process
from tests.simulation.kernel.scheduler import scheduler

PORT = 8401
DATAGRAM_BYTES_MAX = 1230
TIMEOUT_S = 10.0
POOL = PoolConfig()
PACKETS = PacketCodec(POOL, None, new_nonce=bytes)
STREAMS = StreamEncoder(POOL, None, new_nonce=bytes)


def ip_of(number: int) -> str:
    return f"10.9.{number >> 8}.{number & 255}"


def name_of(number: int) -> str:
    return f"host-{number}"


def number_of(name: str) -> int:
    return int(name.removeprefix("host-"))


def id_of(number: int) -> str:
    return str(uuid.UUID(int=number + 1))


class CrowdGossip(Host):
    """The host of the members 0 to `size` - 1. It runs their event loop, `loop`.

    `on_join(name, node_id)` is called when the agent joins. `on_payload(number, payload, replies)`
    is called with each catalog message; `replies` is a list if the connection can carry some.
    """

    def __init__(
        self,
        size: int,
        *,
        on_join: Callable[[str, str], None],
        on_payload: Callable[[int, bytes, list[bytes] | None], None],
    ) -> None:
        super().__init__("crowd", "dc1", "10.8.0.1")
        self.loop: asyncio.AbstractEventLoop | None = None
        self._on_join, self._on_payload = on_join, on_payload
        self._numbers = {ip_of(number): number for number in range(size)}
        self._nodes = [_node_of(number) for number in range(size)]
        self._member_list = _push_pull(self._nodes)
        self._agent: tuple[str, int] | None = None
        self._sockets: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()
        network.hosts.update(dict.fromkeys(self._numbers, self))
        # Connections need one source address.
        route = network.route
        network.route = lambda source, ip, *rest: route(
            source, self.ip if source is self else ip, *rest
        )
        self.process = Process(self, self._run)
        scheduler.run(1, until=lambda: self.loop is not None)

    def has_address(self, ip: str) -> bool:
        return ip == self.ip or ip in self._numbers

    def is_silent(self, number: int) -> bool:
        return ip_of(number) not in network.hosts

    def silence(self, number: int) -> None:
        """Drop all packets to a member from now on."""
        del network.hosts[ip_of(number)]

    def launch(self, work: Coroutine[None, None, None]) -> None:
        """Start `work` in the crowd's event loop, from outside it."""
        self.loop.call_soon_threadsafe(self.spawn, work)

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def send(self, number: int, *messages: object) -> None:
        """Send the agent one datagram from a member."""
        with suppress(OSError):
            packet = PACKETS.encode([*map(encode_message, messages)], crc=False)
            self._sockets[number].sendto(packet, self._agent)

    def send_payload(self, number: int, payload: bytes, *, wants_reply: bool = False) -> None:
        """Send the agent a catalog message from a member, by UDP or TCP as a real one would."""
        if wants_reply or len(payload) > DATAGRAM_BYTES_MAX:
            self.spawn(self._dial(number, payload, wants_reply))
        else:
            self.send(number, wire.UserMessage(payload))

    def _run(self) -> None:
        loop = asyncio.SelectorEventLoop()
        for ip, number in self._numbers.items():
            sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            sock.setblocking(False)
            sock.bind((ip, PORT))
            loop.add_reader(sock, self._read_datagram, number)
            self._sockets.append(sock)
        self.loop = loop
        loop.run_until_complete(self._accept())

    def _read_datagram(self, number: int) -> None:
        try:
            data, _ = self._sockets[number].recvfrom(65536)
        except OSError:
            return
        for message in PACKETS.decode_untrusted(data).messages:
            match message:
                case wire.Ping():
                    self.send(number, wire.Ack(message.seq_no))
                case wire.IndirectPing():
                    reply = wire.Nack if self.is_silent(number_of(message.node)) else wire.Ack
                    self.send(number, reply(message.seq_no))
                case wire.Suspect() if not self.is_silent(accused := number_of(message.node)):
                    node = self._nodes[accused]
                    where = node.name, node.addr, node.port, node.meta, node.vsn
                    self.send(accused, wire.Alive(message.incarnation + 1, *where))
                case wire.UserMessage():
                    self._on_payload(number, message.payload, None)

    async def _accept(self) -> None:
        listener = socket.socket()
        listener.setblocking(False)
        listener.bind(("0.0.0.0", PORT))
        listener.listen(4096)
        while True:
            sock, _ = await self.loop.sock_accept(listener)
            self.spawn(self._serve(sock))

    async def _serve(self, sock: socket.socket) -> None:
        with sock, suppress(OSError, DecodeError):
            number, replies = self._numbers[sock.getsockname()[0]], list[bytes]()
            match request := await self._read(sock, dialled=False):
                case wire.Ping():
                    await self._write(sock, STREAMS.encode(wire.Ack(request.seq_no), dialled=False))
                case wire.PushPull():
                    self._find_agent(request.nodes)
                    await self._write(sock, self._member_list)
                case wire.UserMessage():
                    self._on_payload(number, request.payload, None)
                case wire.UserRequest():
                    self._on_payload(number, request.payload, replies)
            if replies:
                joined = b"".join(len(one).to_bytes(4) + one for one in replies)
                await self._write(sock, STREAMS.encode(wire.UserMessage(joined), dialled=False))

    def _find_agent(self, nodes: Iterable[wire.PushPullNode]) -> None:
        for node in nodes:
            if self._agent is None and socket.inet_ntoa(node.addr) not in self._numbers:
                self._agent = socket.inet_ntoa(node.addr), node.port
                self._on_join(node.name, decode_tags_untrusted(node.meta)["id"])

    async def _dial(self, number: int, payload: bytes, wants_reply: bool) -> None:
        request = (wire.UserRequest if wants_reply else wire.UserMessage)(payload)
        with socket.socket() as sock, suppress(OSError, DecodeError):
            sock.setblocking(False)
            async with asyncio.timeout(TIMEOUT_S):
                await self.loop.sock_connect(sock, self._agent)
                await self._write(sock, STREAMS.encode(request, dialled=True))
                joined = (await self._read(sock, dialled=True)).payload if wants_reply else b""
            while joined:
                end = 4 + int.from_bytes(joined[:4])
                self._on_payload(number, joined[4:end], None)
                joined = joined[end:]

    async def _read(self, sock: socket.socket, *, dialled: bool) -> object:
        decoder = StreamDecoder(POOL, None, dialled=dialled)
        while (progress := decoder.advance()) is not Progress.DONE:
            if progress is not Progress.NEED_BYTES:
                continue
            if chunk := await self.loop.sock_recv(sock, 1 << 22):
                decoder.feed(chunk)
            else:
                decoder.feed_end()
        return decoder.message

    async def _write(self, sock: socket.socket, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            await self.loop.sock_sendall(sock, chunk)


def _node_of(number: int) -> wire.PushPullNode:
    tags = local_tags(
        version=__version__,
        node_id=id_of(number),
        datacenter="dc1",
        is_server=False,
        server_port=0,
        bootstrap=False,
        bootstrap_expect=0,
        wan_join_port=-1,
        wan_join_addr="",
    )
    address = socket.inet_aton(ip_of(number))
    return wire.PushPullNode(name_of(number), address, PORT, encode_tags(tags), 1, 0, own_vsn(4))


def _push_pull(nodes: list[wire.PushPullNode]) -> list[bytes]:
    state = wire.SerfState(1, {node.name: 0 for node in nodes}, (), 1, (), 1)
    message = wire.PushPull(False, tuple(nodes), encode_serf(state))
    return list(STREAMS.encode(message, dialled=False))
