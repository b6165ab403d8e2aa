"""Forwards out-of-zone queries to recursors, and resolves CNAME and SRV targets through them.

Each query uses its own connected socket, with a random port and ID (RFC 5452). A limited number of
packets with the wrong ID or question are ignored. If a recursor fails, refuses or times out, the
next one is tried. The number of concurrent queries is limited (`slots.py`), and they do not delay
other queries. `responder/recursor_reply.py` parses the responses, and `responder/recursor_cache.py`
stores them.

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
from functools import partial
from importlib import import_module
from math import inf
from random import Random
from threading import Thread
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dnsserver.config import RecursorConfig
from dnsserver.counters import DnsCounters
from dnsserver.driver.binding import Address, address_text
from dnsserver.driver.clock import ElapsedClock
from dnsserver.driver.slots import EvictedError, Slots
from dnsserver.lookup.message import (
    QUESTION_END_BYTES,
    TCP_BYTES_MAX,
    UDP_BYTES_DEFAULT,
    DnsAnswer,
    encode_upstream_query,
)
from dnsserver.responder.pending import (
    Forward,
    ForwardedResponse,
    ForwardedResponses,
    Resolution,
    Resolve,
)
from dnsserver.responder.recursor_cache import (
    CachedResponse,
    Key,
    RecursorCache,
    cache_key,
    is_plain,
)
from dnsserver.responder.recursor_reply import (
    MalformedReplyError,
    RecursorReply,
    ReplyError,
    addresses_untrusted,
    read_reply_untrusted,
)
from dnsserver.wire.query import Query
from dnsserver.wire.records import (
    AAAA,
    CLASS_IN,
    CNAME,
    HEADER_BYTES,
    NOERROR,
    NS,
    NXDOMAIN,
    SERVFAIL,
    SOA,
    A,
    Record,
)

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

WAITING_MAX: Final = 2048
"""Maximum queries that wait for an identical one. They need no socket, only a few kB of memory."""

OPTIONAL_WAIT_S: Final = 0.09
"""How long a response waits for the second address type, once each host name has an address.

It is below 100 ms so that the whole delay is.
"""

LOOP_REASON: Final = "forwarding loop: it sends queries back to this server"

_LENGTH = struct.Struct(">H")
_RECEIVE_BYTES = 65535
_RECURSION_DESIRED = 0x0100
_USABLE: Final = (NOERROR, NXDOMAIN)
_EXTENDED_RCODE_MIN: Final = 16

_ROOT_SERVERS: Final = b"\0\0\2\0\1"
"""The probe question, `. IN NS`, which every recursor can answer."""
_LOOP_PREFIX: Final = b"loop-"
"""The start of both labels of a loop probe, which continue with 16 random hex digits."""


_Outcome = tuple[RecursorReply, Address] | tuple[None, None]
"""A response, and the recursor that sent it."""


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
    """A query packet to send to recursors, with the ID and query that a reply must match."""

    packet: bytes
    id: int
    asked: Query


class _Duplicates(Struct):
    """The queries forwarded for one question, until one is answered or all have failed."""

    started: int = 0
    failed: int = 0
    answered_by: Address | None = None
    done: asyncio.Event | None = None
    """Created by the first query that has to wait."""


class Recursors:
    """Client for the configured recursors. `rng` generates query IDs and must be unpredictable."""

    def __init__(self, config: RecursorConfig, counters: DnsCounters, rng: Random) -> None:
        self._config, self._counters, self._rng = config, counters, rng
        self._in_flight, self._waiting = Slots(config.queries_max), Slots(WAITING_MAX)
        self._order_rng = Random(rng.getrandbits(64))
        """Chooses the order of addresses, much faster than `rng` could."""
        self._late_lookups: set[asyncio.Task[DnsAnswer]] = set()
        """Address lookups that no response waits for anymore. They still fill the cache."""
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
            with suppress(RuntimeError):  # If no thread can start, the first use imports it.
                Thread(target=import_module, args=("dnslib",), daemon=True).start()

    @property
    def config(self) -> RecursorConfig:
        return self._config

    @property
    def failures(self) -> Sequence[Failure]:
        """The recursors that are down, in the order in which they first failed."""
        return tuple(self._failures.values())

    def close(self) -> None:
        """Stop probing recursors. Queries that a client waits for still complete."""
        self._is_closed = True
        for task in *self._probe_tasks.values(), *self._late_lookups:
            task.cancel()

    def reset_cache(self, *, is_enabled: bool) -> None:
        """Discard all cached responses, including those of the queries in flight."""
        self._cache = RecursorCache(ElapsedClock().now) if is_enabled else None

    def responses_like(self, pending: Forward) -> ForwardedResponses | None:
        """Return the cache lookup for all queries that differ from this one only in ID and name.

        Return None if they are not cacheable. The lookup ignores a response that is too large.
        """
        key = cache_key(pending.query, pending.packet)
        if key is None:
            return None
        kind, query = key[1:], pending.query
        room_bytes = pending.room.bytes_max - HEADER_BYTES - QUESTION_END_BYTES

        def look_up(name: bytes) -> ForwardedResponse | None:
            entry = None if self._cache is None else self._cache.get((name, *kind))
            if entry is None:
                return None
            head, opt = entry.reply.head_and_opt(query)
            if len(name) + len(entry.reply.records) + len(opt) > room_bytes:
                return None
            self._counters.recursor_cache_hits += 1
            return head, entry.reply.rotations(self._order_rng, opt), entry.unchanged_s

        return look_up

    def resolve_cached(self, pending: Resolve) -> Resolution | None:
        """Return what `resolve` would, or None unless all responses are cached."""
        questions, answers, unchanged_s = _questions(pending), [], inf
        for target, type_ in questions:
            if (entry := self._cached(_address_key(target, type_))) is None:
                return None
            if entry.parsed is None:
                query = _own_query(target, type_)
                entry.parsed = self._read_addresses(self._rotated(entry.reply), query)
            answers.append(entry.parsed)
            unchanged_s = min(unchanged_s, entry.unchanged_s)
        self._counters.recursor_cache_hits += len(answers)
        return replace(_resolution(questions, answers), unchanged_s=unchanged_s)

    def _cached(self, key: Key | None) -> CachedResponse | None:
        return None if self._cache is None or key is None else self._cache.get(key)

    def _cached_reply(self, key: Key | None, query: Query, bytes_max: int) -> RecursorReply | None:
        """Return the cached reply for `key`, unless it exceeds `bytes_max`."""
        entry = self._cached(key)
        if entry is None or len(entry.reply.encode(query)) > bytes_max:
            return None
        self._counters.recursor_cache_hits += 1
        return self._rotated(entry.reply)

    def _rotated(self, reply: RecursorReply) -> RecursorReply:
        return replace(reply, records=next(reply.rotations(self._order_rng)))

    async def forward(self, pending: Forward) -> bytes | None:
        """Forward a query to the recursors, and return the response for the client, or None.

        If it exceeds the client's size limit, its records are removed and TC is set.
        """
        query, packet = pending.query, pending.packet
        # A recursor's response cannot be shortened, so it may fill a whole TCP message.
        bytes_max = TCP_BYTES_MAX if pending.is_tcp else pending.room.bytes_max
        if (question := query.question.lower()) in self._loop_probes:
            self._loop_probes[question] = True
            return None
        key = None if _is_probe(question) else cache_key(query, packet)
        # A signature covers the OPT record, so a signed exchange must not be changed.
        is_signed = packet[HEADER_BYTES - 1] > (query.edns is not None)
        if query.edns is not None and is_plain(query, packet):
            packet = encode_upstream_query(query)
        reply = await self._query(
            self._with_random_id(packet, query), key, is_tcp=pending.is_tcp, bytes_max=bytes_max
        )
        if reply is None:
            return None
        response = (
            query.id + reply.packet[2:] if is_signed and reply.packet else reply.encode(query)
        )
        return response if len(response) <= bytes_max else reply.truncated().encode(query)

    async def resolve(self, pending: Resolve) -> Resolution:
        """Resolve each target hostname to the queried address type, or else to both types.

        Once each hostname has an address, the other lookups get only `OPTIONAL_WAIT_S` more.
        """
        questions = _questions(pending)
        if len(questions) == 1:
            return _resolution(questions, [await self._addresses(*questions[0])])
        lookups = {asyncio.create_task(self._addresses(*one)): one[0] for one in questions}
        running, addressed = set(lookups), set[bytes]()
        try:
            while any(lookups[task] not in addressed for task in running):
                done, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                addressed |= {lookups[task] for task in done if _has_address(task.result())}
            if running:
                _, running = await asyncio.wait(running, timeout=OPTIONAL_WAIT_S)
        except asyncio.CancelledError:
            for task in running:
                task.cancel()
            raise
        for task in running:
            self._late_lookups.add(task)
            task.add_done_callback(self._late_lookups.discard)
        answers = [DnsAnswer(SERVFAIL) if task in running else task.result() for task in lookups]
        return _resolution(questions, answers)

    async def _addresses(self, target: bytes, type_: int) -> DnsAnswer:
        key, query = _address_key(target, type_), _own_query(target, type_)
        reply = self._cached_reply(key, query, _RECEIVE_BYTES) or await self._query(
            self._upstream(query), key, is_tcp=False, bytes_max=_RECEIVE_BYTES
        )
        return self._read_addresses(reply, query)

    def _read_addresses(self, reply: RecursorReply | None, query: Query) -> DnsAnswer:
        if reply is None:
            return DnsAnswer(SERVFAIL)
        try:
            found = addresses_untrusted(reply.encode(query), query.question)
        except ReplyError:
            self._counters.dropped["recursor_reply"] += 1
            return DnsAnswer(SERVFAIL)
        answers = [one for one in found if one.type in (query.type, CNAME)]
        if reply.is_truncated and not answers:
            return DnsAnswer(SERVFAIL)
        return DnsAnswer(reply.rcode, answers, [one for one in found if one.type == SOA][:1])

    def _upstream(self, query: Query) -> _UpstreamQuery:
        return self._with_random_id(encode_upstream_query(query), query)

    def _with_random_id(self, packet: bytes, query: Query) -> _UpstreamQuery:
        id_ = self._rng.getrandbits(16)
        return _UpstreamQuery(id_.to_bytes(2, "big") + packet[2:], id_, query)

    async def _query(
        self, query: _UpstreamQuery, key: Key | None, *, is_tcp: bool, bytes_max: int
    ) -> RecursorReply | None:
        """Query the recursors, and cache the reply under `key`.

        If too many identical questions are in flight, wait for their response first. A response
        depends on the query's flags and options, so only the cache shares it.
        """
        question = query.asked.question.lower()
        send = partial(self._send, query, key, is_tcp=is_tcp, bytes_max=bytes_max)
        duplicates = self._duplicates.setdefault(question, _Duplicates())
        if duplicates.started >= DUPLICATES_MAX:
            duplicates.done = duplicates.done or asyncio.Event()
            with suppress(EvictedError):
                await self._waiting.run(duplicates.done.wait)
            if duplicates.answered_by is None:
                self._counters.dropped["recursor_duplicate"] += 1
                return None
            # Any other recursor may be the one that sent this query here.
            cached = self._cached_reply(key, query.asked, bytes_max)
            return cached or (await send([duplicates.answered_by]))[0]
        duplicates.started += 1
        reply = address = None
        try:
            reply, address = await send(self._in_order())
        finally:
            duplicates.failed += reply is None
            is_decided = reply is not None or duplicates.failed == duplicates.started
            if is_decided and self._duplicates.get(question) is duplicates:
                del self._duplicates[question]
                duplicates.answered_by = address
                if duplicates.done is not None:
                    duplicates.done.set()
        return reply

    async def _send(
        self,
        query: _UpstreamQuery,
        key: Key | None,
        addresses: Sequence[Address],
        *,
        is_tcp: bool,
        bytes_max: int,
    ) -> _Outcome:
        """Query `addresses` within the limit of concurrent queries, and cache the reply."""
        self._counters.recursor_queries += 1
        cache = self._cache
        ask = partial(self._query_in_order, query, addresses, is_tcp=is_tcp, bytes_max=bytes_max)
        try:
            found = await self._in_flight.run(ask)
        except EvictedError:
            self._counters.dropped["recursor_limit"] += 1
            return None, None
        if found[0] is not None and key is not None and cache is not None:
            cache.put(key, found[0])
        return found

    async def _query_in_order(
        self, query: _UpstreamQuery, addresses: Sequence[Address], *, is_tcp: bool, bytes_max: int
    ) -> _Outcome:
        """Return the first NOERROR or NXDOMAIN response, and the recursor that sent it.

        If there is none, an EDNS0 client gets any extended response code, which it may act on.
        """
        fallback: _Outcome = None, None
        for address in addresses:
            reply = await self._query_recursor(query, address, is_tcp=is_tcp, bytes_max=bytes_max)
            if reply is not None:
                if reply.rcode in _USABLE:
                    return reply, address
                if reply.rcode >= _EXTENDED_RCODE_MIN and query.asked.edns is not None:
                    fallback = reply, address
            self._counters.dropped["recursor_failed"] += 1
        return fallback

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
    ) -> RecursorReply | None:
        """Query one recursor. Retry a truncated reply over TCP if `bytes_max` exceeds 512."""
        if is_tcp:
            return await self._exchange(_query_tcp, query, address)
        reply = await self._exchange(_query_udp, query, address)
        if reply is None or not reply.is_truncated or bytes_max <= UDP_BYTES_DEFAULT:
            return reply
        return await self._exchange(_query_tcp, query, address) or reply

    async def _exchange(
        self,
        send: Callable[[_UpstreamQuery, Address], Awaitable[RecursorReply]],
        query: _UpstreamQuery,
        address: Address,
    ) -> RecursorReply | None:
        try:
            async with asyncio.timeout(self._config.timeout_s):
                return await send(query, address)
        except MalformedReplyError:
            self._counters.dropped["recursor_reply"] += 1
            return None
        except OSError, asyncio.IncompleteReadError, ReplyError:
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
        query = _own_query(2 * (bytes((len(label),)) + label) + b"\0", A)
        question = query.question
        self._loop_probes[question] = False
        try:
            with suppress(OSError, ReplyError):
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    if (await _query_udp(self._upstream(query), address)).rcode in _USABLE:
                        return False
            return self._loop_probes[question]
        finally:
            del self._loop_probes[question]

    async def _probe_error(self, address: Address) -> str:
        """Send a root NS query to a recursor. Return why it failed, or "" on any reply."""
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                await _query_udp(self._upstream(_own_query(b"\0", NS)), address)
        except MalformedReplyError:
            pass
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


def _own_query(name: bytes, type_: int) -> Query:
    """Return a query that this server makes for itself, without EDNS0."""
    question = name + struct.pack(">HH", type_, CLASS_IN)
    return Query(bytes(2), _RECURSION_DESIRED, name, type_, question, None)


def _has_address(answer: DnsAnswer) -> bool:
    return any(one.type != CNAME for one in answer.answers)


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
    if any(map(_has_address, answers)):
        return Resolution(records, NOERROR, ())
    last = next((one for one in answers if one.rcode == SERVFAIL), answers[-1])
    return Resolution(records, last.rcode, last.authority)


async def _query_udp(query: _UpstreamQuery, address: Address) -> RecursorReply:
    """Send a query over UDP and return the matching reply. The kernel drops other senders."""
    loop = asyncio.get_running_loop()
    with socket.socket(_family(address), socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect(address)
        sock.send(query.packet)  # The buffer of a new socket has room, so this cannot block.
        for _ in range(REPLIES_MAX):
            packet = await loop.sock_recv(sock, _RECEIVE_BYTES)
            if (reply := read_reply_untrusted(packet, query.id, query.asked)) is not None:
                return reply
    raise ReplyError("too many UDP replies with the wrong ID or question (possible spoofing)")


async def _query_tcp(query: _UpstreamQuery, address: Address) -> RecursorReply:
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(_LENGTH.pack(len(query.packet)) + query.packet)
        for _ in range(REPLIES_MAX):
            (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
            packet = await reader.readexactly(length)
            if (reply := read_reply_untrusted(packet, query.id, query.asked)) is not None:
                return reply
        raise ReplyError("too many TCP replies with the wrong ID or question")
    finally:
        writer.close()


def _family(address: Address) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET
