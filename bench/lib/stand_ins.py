"""Thousands of stand-in hosts for real agents, which one machine could not run as processes.

They answer the agents' pings and catalog comparisons, and announce their own state and records.
They share one socket on all loopback addresses, so use them in a network namespace.
"""

import asyncio
import socket
import struct
import time
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Self
from uuid import UUID

from gossip import Incarnation, MemberName
from gossip.config import PoolConfig
from gossip.types import SeqNo
from gossip.wire import (
    PacketCodec,
    Progress,
    StreamDecoder,
    StreamEncoder,
    encode_message,
    encode_tags,
)
from gossip.wire.messages import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    PacketMessage,
    Ping,
    Suspect,
    UserMessage,
)
from svcmesh import __version__
from svcmesh.catalog.records import Body, NodeId
from svcmesh.catalog.replica import codec, messages
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.cluster.common.tags import local_tags
from svcmesh.errors import DecodeError
from svcmesh.revision import revision

PORT = 8401
FIRST_ADDRESS = IPv4Address("127.9.0.1")
IP_PKTINFO = 8
"""The Linux socket option that reads a datagram's destination, and sets its source."""
PING_BYTES_MAX = 512
VERSIONS = bytes([1, 5, 2, 2, 5, 4])


@dataclass
class StandIn:
    """One host. `records` are its node, services and checks."""

    number: int
    name: MemberName
    records: list[Body] = field(default_factory=list)
    version: str = __version__
    is_silent: bool = False
    incarnation: int = 0
    sequence: int = 0
    """The number of records that it has published."""

    @property
    def address(self) -> IPv4Address:
        return FIRST_ADDRESS + self.number

    @property
    def node_id(self) -> NodeId:
        return NodeId(str(UUID(int=self.number + 1)))


class StandIns:
    """Speaks for `hosts` to the agents at the addresses `agents`, inside an `async with` block."""

    def __init__(self, agents: Sequence[str], datacenter: str, hosts: Iterable[StandIn]) -> None:
        self._agents, self._datacenter = agents, datacenter
        self._by_address = {host.address.packed: host for host in hosts}
        self._by_name = {host.name: host for host in self._by_address.values()}
        self._codec = PacketCodec(PoolConfig(), None, new_nonce=bytes)
        self._streams = StreamEncoder(PoolConfig(), None, new_nonce=bytes)
        self._epoch = _wall_ms()
        self._socket = socket.socket(type=socket.SOCK_DGRAM)

    async def __aenter__(self) -> Self:
        self._socket.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
        self._socket.bind(("", PORT))
        asyncio.get_running_loop().add_reader(self._socket, self._receive)
        self._listener = await asyncio.start_server(self._serve, port=PORT, backlog=4096)
        return self

    async def __aexit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()
        self._listener.close()

    def start(self, host: StandIn) -> None:
        """Announce that a host has joined or recovered. The first time, publish its records."""
        host.is_silent = False
        host.incarnation += 1
        tags = local_tags(
            version=host.version, node_id=host.node_id, datacenter=self._datacenter,
            is_server=False, server_port=0, bootstrap=False, bootstrap_expect=0,
            wan_join_port=-1, wan_join_addr="", revision=revision(),
        )  # fmt: skip
        incarnation, meta = Incarnation(host.incarnation), encode_tags(tags)
        alive = Alive(incarnation, host.name, host.address.packed, PORT, meta, VERSIONS)
        self._send_to_all(host, alive)
        if not host.sequence:
            self.publish(host, *host.records)

    def publish(self, host: StandIn, *records: Body) -> None:
        """Add or replace records of a host. They must fit in one datagram."""
        after, host.sequence = host.sequence, host.sequence + len(records)
        entries = tuple(
            Entry(body_key(body), sequence, encode_body(body), body)
            for sequence, body in enumerate(records, after + 1)
        )
        origin = Origin(host.node_id, self._epoch)
        page = messages.Page(False, origin, 0, 0, after, host.sequence, False, entries)
        self._send_to_all(host, _catalog_message(host, messages.Pages((page,), is_answer=False)))

    def suspect(self, host: StandIn, by: StandIn) -> None:
        host.is_silent = True
        self._send_to_all(by, Suspect(Incarnation(host.incarnation), host.name, by.name))

    def fail(self, host: StandIn, by: StandIn) -> None:
        """Declare a host failed. If it does so itself, it has left."""
        host.is_silent = True
        self._send_to_all(by, Dead(Incarnation(host.incarnation), host.name, by.name))

    def request_ping(self, host: StandIn, by: StandIn) -> None:
        """Ask every agent to ping `host`, as the member `by` does after its own pings fail."""
        target = host.address.packed, PORT, host.name
        sender = by.address.packed, PORT, by.name
        self._send_to_all(by, IndirectPing(SeqNo(host.number), *target, True, *sender))

    def _send_to_all(self, host: StandIn, message: PacketMessage) -> None:
        for agent in self._agents:
            self._send(host, message, agent)

    def _send(self, host: StandIn, message: PacketMessage, agent: str) -> None:
        source = struct.pack("=i4s4s", 0, host.address.packed, bytes(4))
        control = [(socket.IPPROTO_IP, IP_PKTINFO, source)]
        self._socket.sendmsg([encode_message(message)], control, 0, (agent, 8301))

    def _receive(self) -> None:
        datagram, [(_, _, control)], _, (sender, _) = self._socket.recvmsg(65536, 64)
        host = self._by_address[control[8:12]]
        if host.is_silent or sender not in self._agents:
            return
        for message in self._codec.decode_untrusted(datagram).messages:
            match message:
                case Ping():
                    self._send(host, Ack(message.seq_no), sender)
                case IndirectPing():
                    target = self._by_address.get(message.target)
                    if target is not None and not target.is_silent:
                        self._send(host, Ack(message.seq_no), sender)
                case Suspect() | Dead():
                    # A busy machine delays acks. Refute the accusation, as a real host would.
                    accused = self._by_name.get(message.node)
                    if (
                        accused
                        and not accused.is_silent
                        and message.incarnation == accused.incarnation
                    ):
                        self.start(accused)
                case UserMessage():
                    self._answer_catalog(host, message.payload, sender)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer a TCP ping, which follows a lost UDP ping. Close any other connection."""
        decoder = StreamDecoder(PoolConfig(), None, dialled=False)
        with closing(writer), suppress(OSError):
            decoder.feed(await reader.read(PING_BYTES_MAX))
            while (progress := decoder.advance()) is not Progress.DONE:
                if progress is Progress.NEED_BYTES:
                    return
            ping = decoder.message
            if isinstance(ping, Ping) and not self._by_name[ping.node].is_silent:
                writer.writelines(self._streams.encode(Ack(ping.seq_no), dialled=False))

    def _answer_catalog(self, host: StandIn, payload: bytes, agent: str) -> None:
        with suppress(DecodeError):  # Serf's messages are user messages too.
            fields = codec.unpack_envelope_untrusted(payload, bytes_max=len(payload))
            if isinstance(codec.read_envelope_untrusted(*fields).message, messages.Compare):
                self._send(host, _catalog_message(host, messages.Same()), agent)


def _catalog_message(host: StandIn, message: messages.CatalogMessage) -> UserMessage:
    envelope = messages.Envelope(host.name, host.node_id, _wall_ms(), message)
    return UserMessage(codec.encode_envelope(envelope))


def _wall_ms() -> int:
    return int(time.time() * 1000)
