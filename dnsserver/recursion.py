"""Forwards out-of-zone queries to recursors, and resolves CNAME and SRV targets through them.

Each query uses its own connected socket, with a random port and ID (RFC 5452). A limited number of
packets with the wrong ID or question are ignored. If a recursor fails, refuses or times out, the
next one is tried. The number of concurrent queries is limited, and they do not delay other queries.
`recursor_cache.py` stores the responses.

A timeout may be caused by the name rather than the recursor, so the recursor is then probed with a
query for the root name servers. If the probe fails too, the recursor is logged as down. While any
other recursor works, it receives only probes.

A recursor may forward queries back to this server. Two measures contain such a loop. Only a few
queries for one question are forwarded until one of them is answered. An unresponsive recursor is
also sent a query for a random name: if that query arrives here, the recursor is skipped until this
changes.
"""

import asyncio
import logging
import socket
import struct
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from math import inf
from random import Random
from threading import Thread
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from dnsserver.binding import Address, address_text
from dnsserver.config import RecursorConfig
from dnsserver.counters import DnsCounters
from dnsserver.labels import LABEL_BYTES_MAX, NAME_BYTES_MAX
from dnsserver.message import UDP_BYTES_DEFAULT, DnsAnswer
from dnsserver.query import Query
from dnsserver.records import (
    AAAA,
    CLASS_IN,
    CNAME,
    HEADER_BYTES,
    NOERROR,
    NXDOMAIN,
    SERVFAIL,
    SOA,
    A,
    Record,
    record,
)
from dnsserver.recursor_cache import CachedResponse, Key, RecursorCache, cache_key
from dnsserver.responder import Forward, ForwardedResponses, Resolution, Resolve

if TYPE_CHECKING:
    from dnslib.label import DNSBuffer

logger = logging.getLogger("dns.recursor")

PROBE_TIMEOUT_S: Final = 1.0
"""Timeout for a probe of a recursor."""
PROBE_INTERVAL_S: Final = 3.0
"""Interval between probes of a recursor that is down."""

REPLIES_MAX: Final = 64
"""Maximum packets read for one query before it fails.

Each mismatched packet may be an attempt to guess the ID, and they are read without yielding to the
event loop.
"""

DUPLICATES_MAX: Final = 4
"""Queries for one question that are forwarded before any is answered; later ones wait. It is more
than one so that a client's retry can make up for a lost packet."""

LOOP_REASON: Final = "forwarding loop: it sends queries back to this server"

_LENGTH = struct.Struct(">H")
_RECEIVE_BYTES = 65535
_RECURSION_DESIRED = 0x0100
_QUERY_HEADER = struct.pack(">HHHHHH", 0, _RECURSION_DESIRED, 1, 0, 0, 0)


_ROOT_SERVERS: Final = b"\0\0\2\0\1"
"""The probe question, `. IN NS`, which every recursor can answer."""
_LOOP_PREFIX: Final = b"loop-"
"""The start of both labels of a loop probe, which continue with 16 random hex digits."""


_SendInOrder = Callable[[Sequence[Address]], Awaitable[tuple[bytes, Address] | tuple[None, None]]]


class Failure(Struct, frozen=True):
    """Records that a recursor is down, since when, and why."""

    address: Address
    since_utc: float
    reason: str

    @property
    def is_loop(self) -> bool:
        """Whether the recursor forwards queries back to this server."""
        return self.reason == LOOP_REASON


class _UpstreamQuery(Struct, frozen=True):
    """A query packet to send to recursors, with the ID and question that a reply must match."""

    packet: bytes
    id: int
    question: bytes


@dataclass(slots=True)
class _Duplicates:
    """The queries forwarded for one question, until one is answered or all have failed."""

    started: int = 0
    failed: int = 0
    answered_by: Address | None = None
    done: asyncio.Event = field(default_factory=asyncio.Event)


class Recursors:
    """Client for the configured recursors. `rng` generates query IDs and must be unpredictable."""

    def __init__(self, config: RecursorConfig, counters: DnsCounters, rng: Random) -> None:
        self._config, self._counters, self._rng = config, counters, rng
        self._in_flight = 0
        self._failures: dict[Address, Failure] = {}
        self._probe_tasks: dict[Address, asyncio.Task[None]] = {}
        self._duplicates: dict[bytes, _Duplicates] = {}
        """By question, in lowercase."""
        self._loop_probes: dict[bytes, bool] = {}
        """The question of each loop probe in flight, and whether it has arrived at this server."""
        self._is_closed = False
        self._cache: RecursorCache | None = None
        if config.addresses:
            # Preload dnslib in a thread, because importing it would block the event loop.
            Thread(target=import_module, args=("dnslib",), daemon=True).start()

    @property
    def config(self) -> RecursorConfig:
        return self._config

    @property
    def failures(self) -> Sequence[Failure]:
        """The recursors that are down, in the order in which they first failed."""
        return tuple(self._failures.values())

    def close(self) -> None:
        """Stop probing recursors. Queries in flight still complete."""
        self._is_closed = True
        for task in self._probe_tasks.values():
            task.cancel()

    def reset_cache(self, *, is_enabled: bool) -> None:
        """Discard all cached responses, including those of the queries in flight."""
        self._cache = RecursorCache(time.monotonic) if is_enabled else None

    def responses_like(self, pending: Forward) -> ForwardedResponses | None:
        """Return the cache lookup for all queries that differ from this one only in ID and name.

        Return None if they are not cacheable. The lookup ignores a response that is too large.
        """
        key = cache_key(pending.query, pending.packet)
        if key is None:
            return None
        kind, edns, bytes_max = key[1:], pending.query.edns, pending.room.bytes_max

        def look_up(name: bytes, id_: bytes, question: bytes) -> tuple[bytes, float] | None:
            entry = None if self._cache is None else self._cache.get((name, *kind))
            if entry is None or len(reply := entry.encode(id_, question, edns)) > bytes_max:
                return None
            self._counters.recursor_cache_hits += 1
            return reply, entry.changes_at - time.monotonic()

        return look_up

    def _forward_cached(self, pending: Forward) -> bytes | None:
        query, look_up = pending.query, self.responses_like(pending)
        hit = None if look_up is None else look_up(query.name.lower(), query.id, query.question)
        return None if hit is None else hit[0]

    def resolve_cached(self, pending: Resolve) -> Resolution | None:
        """Return what `resolve` would, or None unless all responses are cached."""
        questions, answers, changes_at = _questions(pending), [], inf
        for target, type_ in questions:
            if (entry := self._cached(_address_key(target, type_))) is None:
                return None
            if entry.parsed is None:
                query = _address_query(target, type_)
                reply = entry.encode(query.id, query.question, None)
                entry.parsed = self._read_addresses(reply, query)
            answers.append(entry.parsed)
            changes_at = min(changes_at, entry.changes_at)
        self._counters.recursor_cache_hits += len(answers)
        return replace(_resolution(questions, answers), unchanged_s=changes_at - time.monotonic())

    def _cached(self, key: Key) -> CachedResponse | None:
        return None if self._cache is None else self._cache.get(key)

    async def forward(self, pending: Forward) -> bytes | None:
        """Forward a query to the recursors, and return the first usable response or None.

        Only NOERROR and NXDOMAIN responses are usable. The response gets the client's query ID. If
        it exceeds the client's size limit, its records are removed and TC is set.
        """
        if (question := pending.query.question.lower()) in self._loop_probes:
            self._loop_probes[question] = True
            return None
        query = self._with_random_id(pending.packet, pending.query.question)
        reply = await self._query(
            query,
            None if _is_probe(question) else cache_key(pending.query, pending.packet),
            partial(self._forward_cached, pending),
            is_tcp=pending.is_tcp,
            bytes_max=pending.room.bytes_max,
        )
        if reply is None:
            return None
        reply = pending.packet[:2] + reply[2:]
        if len(reply) > pending.room.bytes_max:
            return truncated(reply, query.question)
        return reply

    async def resolve(self, pending: Resolve) -> Resolution:
        """Resolve each target hostname to the queried address type, or else to both types."""
        questions = _questions(pending)
        answers = await asyncio.gather(*(self._addresses(*question) for question in questions))
        return _resolution(questions, answers)

    async def _addresses(self, target: bytes, type_: int) -> DnsAnswer:
        key, asked = _address_key(target, type_), _address_query(target, type_)

        def cached() -> bytes | None:
            if (entry := self._cached(key)) is None:
                return None
            self._counters.recursor_cache_hits += 1
            return entry.encode(asked.id, asked.question, None)

        query = self._with_random_id(_QUERY_HEADER + asked.question, asked.question)
        reply = cached() or await self._query(
            query, key, cached, is_tcp=False, bytes_max=_RECEIVE_BYTES
        )
        return self._read_addresses(reply, asked)

    def _read_addresses(self, reply: bytes | None, query: Query) -> DnsAnswer:
        if reply is None:
            return DnsAnswer(SERVFAIL)
        try:
            found = addresses_untrusted(reply, query.question)
        except ReplyError:
            self._counters.dropped["recursor_reply"] += 1
            return DnsAnswer(SERVFAIL)
        answers = [one for one in found if one.type in (query.type, CNAME)]
        if is_truncated(reply) and not answers:
            return DnsAnswer(SERVFAIL)
        return DnsAnswer(rcode_of(reply), answers, [one for one in found if one.type == SOA][:1])

    def _with_random_id(self, packet: bytes, question: bytes) -> _UpstreamQuery:
        id_ = self._rng.getrandbits(16)
        return _UpstreamQuery(id_.to_bytes(2, "big") + packet[2:], id_, question)

    async def _query(
        self,
        query: _UpstreamQuery,
        key: Key | None,
        cached: Callable[[], bytes | None],
        *,
        is_tcp: bool,
        bytes_max: int,
    ) -> bytes | None:
        """Query the recursors, and cache the reply under `key`. `cached` looks that reply up."""
        if self._in_flight >= self._config.queries_max:
            self._counters.dropped["recursor_limit"] += 1
            return None
        self._in_flight += 1
        self._counters.recursor_queries += 1
        cache = self._cache

        async def send(addresses: Sequence[Address]) -> tuple[bytes, Address] | tuple[None, None]:
            found = await self._query_in_order(query, addresses, is_tcp=is_tcp, bytes_max=bytes_max)
            if found[0] is not None and key is not None and cache is not None:
                cache.put(key, found[0])
            return found

        try:
            return await self._limit_duplicates(query.question.lower(), send, cached)
        finally:
            self._in_flight -= 1

    async def _limit_duplicates(
        self, question: bytes, send: _SendInOrder, cached: Callable[[], bytes | None]
    ) -> bytes | None:
        """Call `send`, but first wait for a response if too many duplicates are in flight.

        A response depends on the query's flags and options, so only `cached` shares it.
        """
        duplicates = self._duplicates.setdefault(question, _Duplicates())
        if duplicates.started >= DUPLICATES_MAX:
            await duplicates.done.wait()
            if duplicates.answered_by is None:
                self._counters.dropped["recursor_duplicate"] += 1
                return None
            # Any other recursor may be the one that sent this query here.
            return cached() or (await send([duplicates.answered_by]))[0]
        duplicates.started += 1
        reply = address = None
        try:
            reply, address = await send(self._in_order())
        finally:
            duplicates.failed += reply is None
            is_decided = reply is not None or duplicates.failed == duplicates.started
            if is_decided and not duplicates.done.is_set():
                duplicates.answered_by = address
                duplicates.done.set()
                del self._duplicates[question]
        return reply

    async def _query_in_order(
        self, query: _UpstreamQuery, addresses: Sequence[Address], *, is_tcp: bool, bytes_max: int
    ) -> tuple[bytes, Address] | tuple[None, None]:
        """Return the first usable response and the recursor that sent it."""
        for address in addresses:
            reply = await self._query_recursor(query, address, is_tcp=is_tcp, bytes_max=bytes_max)
            if reply is not None and rcode_of(reply) in (NOERROR, NXDOMAIN):
                return reply, address
            self._counters.dropped["recursor_failed"] += 1
        return None, None

    def _in_order(self) -> Sequence[Address]:
        addresses = self._config.addresses
        if self._failures:
            working = tuple(address for address in addresses if address not in self._failures)
            addresses = working or tuple(
                one for one in addresses if not self._failures[one].is_loop
            )
        return self._rng.sample(addresses, len(addresses)) if self._config.is_random else addresses

    async def _query_recursor(
        self, query: _UpstreamQuery, address: Address, *, is_tcp: bool, bytes_max: int
    ) -> bytes | None:
        """Query one recursor. Retry a truncated reply over TCP if `bytes_max` exceeds 512."""
        if is_tcp:
            return await self._exchange(_query_tcp, query, address)
        reply = await self._exchange(_query_udp, query, address)
        if reply is None or not is_truncated(reply) or bytes_max <= UDP_BYTES_DEFAULT:
            return reply
        complete = await self._exchange(_query_tcp, query, address)
        return reply if complete is None or len(complete) > bytes_max else complete

    async def _exchange(
        self,
        send: Callable[[_UpstreamQuery, Address], Awaitable[bytes]],
        query: _UpstreamQuery,
        address: Address,
    ) -> bytes | None:
        try:
            async with asyncio.timeout(self._config.timeout_s):
                return await send(query, address)
        except (OSError, asyncio.IncompleteReadError, ReplyError):
            # Timeout (an OSError), refused or closed connection, or invalid replies.
            if not self._is_closed and address not in self._probe_tasks:
                task = self._probe_tasks[address] = asyncio.create_task(self._probe(address))
                task.add_done_callback(lambda _: self._probe_tasks.pop(address))
            return None

    async def _probe(self, address: Address) -> None:
        """Probe a recursor, and keep it marked as down until a probe succeeds."""
        while reason := await self._diagnose(address):
            known = self._failures.get(address)
            if known is None or known.is_loop != (reason == LOOP_REASON):
                self._failures[address] = Failure(address, time.time(), reason)
                logger.warning("recursor %s is not responding: %s", address_text(address), reason)
            await asyncio.sleep(PROBE_INTERVAL_S)
        if self._failures.pop(address, None) is not None:
            logger.info("recursor %s is responding again", address_text(address))

    async def _diagnose(self, address: Address) -> str:
        """Return why a recursor is unusable, or "" if it works."""
        known = self._failures.get(address)
        if known is not None and known.is_loop:
            return (
                LOOP_REASON if await self._is_looping(address) else await self._probe_error(address)
            )
        reason = await self._probe_error(address)
        return LOOP_REASON if reason and await self._is_looping(address) else reason

    async def _is_looping(self, address: Address) -> bool:
        """Return whether a recursor sends a query back here and finds no answer elsewhere."""
        label = _LOOP_PREFIX + b"%016x" % self._rng.getrandbits(64)
        # Two labels, because stub resolvers do not forward single-label names.
        question = 2 * (bytes((len(label),)) + label) + b"\0" + struct.pack(">HH", A, 1)
        self._loop_probes[question] = False
        try:
            with suppress(OSError, ReplyError):
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    query = self._with_random_id(_QUERY_HEADER + question, question)
                    if rcode_of(await _query_udp(query, address)) in (NOERROR, NXDOMAIN):
                        return False
            return self._loop_probes[question]
        finally:
            del self._loop_probes[question]

    async def _probe_error(self, address: Address) -> str:
        """Send a root NS query to a recursor. Return why it failed, or "" on any reply."""
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                await _query_udp(
                    self._with_random_id(_QUERY_HEADER + _ROOT_SERVERS, _ROOT_SERVERS), address
                )
        except TimeoutError:
            return f"no reply within {PROBE_TIMEOUT_S:.0f} s"
        except (OSError, ReplyError) as error:
            return getattr(error, "strerror", None) or str(error)
        return ""


def _is_probe(question: bytes) -> bool:
    """Return True for the lowercase question of a probe, which may come from another agent."""
    is_loop_probe = question[0] == len(_LOOP_PREFIX) + 16 and question.startswith(_LOOP_PREFIX, 1)
    return is_loop_probe or question == _ROOT_SERVERS


def _questions(pending: Resolve) -> list[tuple[bytes, int]]:
    """Return each hostname and type to look up."""
    types = (pending.query.type,) if pending.query.type in (A, AAAA) else (A, AAAA)
    return [(target, type_) for type_ in types for target in pending.targets]


def _address_query(target: bytes, type_: int) -> Query:
    question = target + struct.pack(">HH", type_, CLASS_IN)
    return Query(bytes(2), _RECURSION_DESIRED, target, type_, question, None)


def _address_key(target: bytes, type_: int) -> Key:
    return target.lower(), type_, CLASS_IN, _RECURSION_DESIRED, False, b""


def _resolution(questions: Sequence[tuple[bytes, int]], answers: Sequence[DnsAnswer]) -> Resolution:
    """Combine the answers to the questions of `_questions`."""
    found: dict[bytes, dict[tuple[bytes, bytes], Record]] = {}
    for (target, _), answer in zip(questions, answers, strict=True):
        # The responses for both types have the same CNAMEs, possibly with different TTLs.
        unique = {(one.owner, one.data[8:]): one for one in answer.answers}
        found.setdefault(target, {}).update(unique)
    records = {target: list(unique.values()) for target, unique in found.items()}
    if any(one.type != CNAME for answer in answers for one in answer.answers):
        return Resolution(records, NOERROR, ())
    last = next((one for one in answers if one.rcode == SERVFAIL), answers[-1])
    return Resolution(records, last.rcode, last.authority)


async def _query_udp(query: _UpstreamQuery, address: Address) -> bytes:
    """Send a query over UDP and return the matching reply. The kernel drops other senders."""
    loop = asyncio.get_running_loop()
    with socket.socket(_family(address), socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect(address)
        await loop.sock_sendall(sock, query.packet)
        for _ in range(REPLIES_MAX):
            reply = await loop.sock_recv(sock, _RECEIVE_BYTES)
            if is_reply_untrusted(reply, query.id, query.question):
                return reply
    raise ReplyError("too many UDP replies with the wrong ID or question (possible spoofing)")


async def _query_tcp(query: _UpstreamQuery, address: Address) -> bytes:
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(_LENGTH.pack(len(query.packet)) + query.packet)
        for _ in range(REPLIES_MAX):
            (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
            reply = await reader.readexactly(length)
            if is_reply_untrusted(reply, query.id, query.question):
                return reply
        raise ReplyError("too many TCP replies with the wrong ID or question")
    finally:
        writer.close()


def _family(address: Address) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


# Parsing of recursor responses.
#
# dnslib parses address records, which are needed only when an address is a hostname. Parsing
# fails at the first malformed record.

RECORDS_MAX: Final = 64
"""Maximum number of records parsed from one response."""

_FLAGS_AND_COUNTS = struct.Struct(">HHH")
_SOA_NUMBERS_BYTES = 20
_QR, _TC = 0x8000, 0x0200


class ReplyError(ValueError):
    """A recursor's response is malformed or does not match the query."""


def is_reply_untrusted(packet: bytes, id_: int, question: bytes) -> bool:
    """Return True if `packet` is a response with this query ID and question."""
    if len(packet) < HEADER_BYTES + len(question):
        return False
    flags, questions, _ = _FLAGS_AND_COUNTS.unpack_from(packet, 2)
    if int.from_bytes(packet[:2], "big") != id_ or not flags & _QR or questions != 1:
        return False
    # A recursor may change the case of the name.
    return packet[HEADER_BYTES : HEADER_BYTES + len(question)].lower() == question.lower()


def rcode_of(packet: bytes) -> int:
    """Return a response's RCODE, ignoring the extended bits in an OPT record."""
    return packet[3] & 15


def is_truncated(packet: bytes) -> bool:
    """Return True if the message's TC flag is set."""
    return bool(int.from_bytes(packet[2:4], "big") & _TC)


def truncated(packet: bytes, question: bytes) -> bytes:
    """Return a copy of a response with all records removed and the TC flag set."""
    flags = int.from_bytes(packet[2:4], "big") | _TC
    return packet[:2] + flags.to_bytes(2, "big") + b"\0\1\0\0\0\0\0\0" + question


def addresses_untrusted(packet: bytes, question: bytes) -> list[Record]:
    """Return the A, AAAA and CNAME answers of a response, and its SOA record if it has one.

    Only the first `RECORDS_MAX` records are read.

    Raises:
        ReplyError: One of those records is malformed.
    """
    # Imported lazily because it is slow to load.
    from dnslib.buffer import BufferError as CutError
    from dnslib.label import DNSBuffer

    answers, authorities = struct.unpack_from(">HH", packet, 6)
    buffer = DNSBuffer(packet)
    buffer.offset = HEADER_BYTES + len(question)
    found: list[Record] = []
    try:
        for number in range(min(answers + authorities, RECORDS_MAX)):
            name = _read_name(buffer)
            type_, _, ttl_s, data_bytes = buffer.unpack("!HHIH")
            data_at = buffer.offset
            data = buffer.get(data_bytes)
            ttl_s = ttl_s if ttl_s < 2**31 else 0
            if number >= answers:
                if type_ == SOA:
                    buffer.offset = data_at
                    data = _read_name(buffer) + _read_name(buffer) + buffer.get(_SOA_NUMBERS_BYTES)
                    found.append(record(name, SOA, ttl_s, data))
                    break
            elif (type_ == A and data_bytes == 4) or (type_ == AAAA and data_bytes == 16):
                found.append(record(name, type_, ttl_s, data))
            elif type_ == CNAME:
                buffer.offset = data_at
                found.append(record(name, CNAME, ttl_s, b"", _read_name(buffer)))
                buffer.offset = data_at + data_bytes
    except (CutError, RecursionError) as error:
        # dnslib follows compression pointers recursively, so a long chain overflows the stack.
        raise ReplyError(str(error)) from error
    return found


def _read_name(buffer: "DNSBuffer") -> bytes:
    labels: tuple[bytes, ...] = buffer.decode_name().label
    name = b"".join(bytes((len(label),)) + label for label in labels) + b"\0"
    # dnslib accepts reserved label lengths and names of any length.
    if len(name) > NAME_BYTES_MAX or any(len(label) > LABEL_BYTES_MAX for label in labels):
        raise ReplyError("recursor response contains a malformed name")
    return name
