"""In-memory sockets, on which members run in virtual time and can be given any socket error."""

import asyncio
from collections import deque
from functools import wraps
from random import Random

from gossip import Address, Gossip, GossipConfig, PoolConfig
from gossip.driver import packets, runtime
from gossip.driver.sockets import AddressFamily
from gossip.wire import StreamEncoder
from tests.gossip.driver.pool import Witness
from tests.support import virtual

LATENCY_S = 1 / 1024
CLIENT = Address("127.0.0.99", 7946)
"""The source of all connections, and of the datagrams that tests send."""
DEFAULTS = GossipConfig()


def on_network(test):
    """Run a coroutine test that uses the `network` fixture."""

    @wraps(test)
    def run(*instance, **given):
        virtual.run(given["network"].run(test(*instance, **given)))

    return run


def encoded(message):
    """Return the bytes of a message on an unencrypted stream."""
    encoder = StreamEncoder(PoolConfig(), None, new_nonce=bytes)
    return b"".join(encoder.encode(message, dialled=True))


def now():
    return asyncio.get_running_loop().time()


async def settle():
    """Wait for a few round trips, which is too short for any timeout."""
    await asyncio.sleep(16 * LATENCY_S)


def drops(member):
    counters = member.gossip.counters.items()
    return {name.removeprefix("dropped."): n for name, n in counters if name.startswith("dropped.")}


class Socket:
    """A UDP socket, a listener, or one end of a connection."""

    def __init__(self, network, address=CLIENT):
        network.sockets.append(self)
        self.network, self.address = network, address
        self.inbox = deque()
        """The results of the next reads. An exception is raised, and b"" ends a stream."""
        self.refusals = deque()
        self.peer = self.reader = None
        self.is_closed, self.is_blocking = False, True
        self._arrived = asyncio.Event()
        self._is_polling = False

    def put(self, *items):
        self.inbox.extend(items)
        self._arrived.set()
        if not self._is_polling:
            self._is_polling = True
            asyncio.get_running_loop().call_soon(self._poll)

    def watch(self, reader=None):
        self.reader = reader
        self.put()

    def _poll(self):
        self._is_polling = False
        if self.reader and (self.inbox or self.refusals):
            self.reader()
            self.put()

    def _take(self, queue):
        assert not self.is_closed
        if not queue:
            raise BlockingIOError
        if isinstance(item := queue.popleft(), Exception):
            raise item
        return item

    def accept(self):
        return self._take(self.inbox), CLIENT

    def next_refusal(self, _family):
        return self._take(self.refusals)

    def recvfrom_into(self, buffer):
        datagram, source = self._take(self.inbox)
        buffer[: len(datagram)] = datagram
        return len(datagram), source

    def sendto(self, datagram, to):
        assert not self.is_closed
        self.network.datagrams.append(datagram)
        if to in self.network.udp and len(datagram) <= self.network.mtu_bytes:
            put = self.network.udp[to].put
            asyncio.get_running_loop().call_later(LATENCY_S, put, (datagram, self.address))

    async def connect(self, to):
        await asyncio.sleep(LATENCY_S)
        if to not in self.network.listeners:
            await asyncio.Future()
        if self.network.listeners[to].is_closed:
            raise ConnectionRefusedError
        self.peer = Socket(self.network, to)
        self.peer.peer = self
        self.network.listeners[to].put(self.peer)

    async def recv(self, _size):
        assert not self.is_blocking
        while not self.inbox:
            self._arrived.clear()
            await self._arrived.wait()
        return b"" if self.inbox[0] == b"" else self._take(self.inbox)

    async def sendall(self, chunk):
        self.peer.put(chunk)

    def getpeername(self):
        if self.peer is None:
            raise OSError("not connected")

    def setblocking(self, is_blocking):
        self.is_blocking = is_blocking

    def setsockopt(self, *_):
        pass

    def shutdown(self, _how):
        self.peer.put(b"")

    def close(self):
        self.is_closed = True
        if self.peer:
            self.peer.put(b"")


class Network:
    """Replaces the driver's sockets. An address that was never bound is a silent host."""

    def __init__(self, monkeypatch):
        self.sockets, self.members, self.datagrams = [], [], []
        self.listeners, self.udp = {}, {}
        self.mtu_bytes = 65536
        monkeypatch.setattr(runtime, "listen", lambda bind, _: self.listen(bind))
        monkeypatch.setattr(AddressFamily, "new_stream_socket", lambda _: self._new_stream())
        monkeypatch.setattr(packets, "is_drained", lambda sock: not sock.inbox)
        monkeypatch.setattr(packets, "next_refusal", Socket.next_refusal)
        for name, method in {
            "add_reader": Socket.watch,
            "remove_reader": Socket.watch,
            "sock_connect": Socket.connect,
            "sock_recv": Socket.recv,
            "sock_sendall": Socket.sendall,
        }.items():
            monkeypatch.setattr(virtual.VirtualLoop, name, staticmethod(method))

    def listen(self, address):
        self.listeners[address], self.udp[address] = Socket(self, address), Socket(self, address)
        return self.listeners[address], self.udp[address], address.port

    def _new_stream(self):
        sock = Socket(self)
        sock.setblocking(False)
        return sock

    def connect(self, member, *chunks):
        """Open a connection to a member, send it `chunks`, and return the member's end."""
        theirs = Socket(self)
        theirs.peer = Socket(self)
        theirs.put(*chunks)
        self.listeners[member.gossip.address].put(theirs)
        return theirs

    def answer(self, address, *chunks):
        """Send `chunks` on every connection to `address`, instead of what its member would send."""
        listener = self.listeners[address] = Socket(self, address)
        listener.watch(lambda: listener.accept()[0].peer.put(*chunks))

    async def start(self, name="a", config=DEFAULTS, **options):
        member, number = Witness(), len(self.members) + 1
        defaults = {"bind": Address(f"127.0.0.{number}", 7946), "on_event": member.record}
        member.gossip = await Gossip.create(
            config, name=name, rng=Random(number), **defaults | options
        )
        self.members.append(member)
        return member

    async def pool(self, names, config=DEFAULTS, **options):
        """Start one member for each name, and join each to all earlier ones."""
        members = []
        for name in names:
            member = await self.start(name, config, **options)
            await member.gossip.join([earlier.where for earlier in members])
            members.append(member)
        return members

    async def run(self, test):
        try:
            async with asyncio.timeout(180):
                await test
        finally:
            async with asyncio.timeout(1):
                for member in self.members:
                    await member.gossip.close()
