"""The DNS front without its sockets: a packet in; a packet, silence or work for others out.

An answer is looked up, drawn and encoded. What has been found is kept as long as it holds: how
queries are answered that differ only in id and name, and what each of the names stands for.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from math import inf
from random import Random
from typing import Final

from msgspec import Struct

from dnsserver.config import DnsConfig
from dnsserver.counters import DnsCounters
from dnsserver.directory import Directory
from dnsserver.errors import QueryRejectedError
from dnsserver.instances import Stamp
from dnsserver.labels import is_name_untrusted
from dnsserver.lookup import Lookup, LookupRequest, LookupResult, NotAtHandError, OutOfZone
from dnsserver.message import (
    HELD_MAX,
    QUESTION_END_BYTES,
    DnsAnswer,
    Response,
    ResponseTemplate,
    SizeLimit,
    encode_rejection,
    encode_slip,
    in_turn,
)
from dnsserver.query import Query, decode_query_untrusted
from dnsserver.records import HEADER_BYTES, SERVFAIL, SRV, Record

FORMS_MAX: Final = 1024
"""Kinds of queries, by all but id and name, of which it is known how they are answered."""
FORM_BYTES_MAX: Final = 128
"""Of what is behind the name."""
KEPT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of the responses that are kept; all are forgotten when there would be more."""
REPLY_BYTES_MIN: Final = 16_384
"""What a name counts for at least: so there are never more than 4,096."""


class Forward(Struct, frozen=True):
    """A query that recursors are to be asked, as it is."""

    query: Query
    packet: bytes
    is_tcp: bool
    room: SizeLimit


class Resolve(Struct, frozen=True):
    """A query whose answer has host names that recursors are to be asked for."""

    query: Query
    form: ResponseTemplate
    found: LookupResult
    targets: tuple[bytes, ...]
    """Host names in wire form."""


class Awaited(Struct, frozen=True):
    """A question that can be looked up only when others have answered."""

    plan: Callable[[], Awaitable[LookupResult | OutOfZone]]
    """Look it up then. It does not raise."""


class LookUp(Struct, frozen=True):
    """A query whose answer others are to be asked for."""

    packet: bytes
    form: ResponseTemplate
    awaited: Awaited


Pending = Forward | Resolve | LookUp
"""What there is to do before a query can be answered."""


class Reply(Struct, gc=False):
    """How one name is answered as long as nothing changes.

    The garbage collector leaves replies out, of which there are many. Nothing that one holds may
    lead back to it.
    """

    responses: Response | Iterator[Response]
    """The only one, or another one each time, without end."""
    rcode: int
    stamp: Stamp
    expires_at_utc: float


class CachedQuery(Struct):
    """What is known of queries that differ only in id and name."""

    form: ResponseTemplate
    replies: dict[bytes, Reply] = {}
    """By name, in lower case."""


class Responder:
    """Answers packets from a directory; counts what it does."""

    def __init__(
        self, directory: Directory, config: DnsConfig, counters: DnsCounters, rng: Random
    ) -> None:
        self._config, self._counters, self._rng = config, counters, rng
        self._answerer = Lookup(directory, config, rng)
        self._by_udp: dict[bytes, CachedQuery] = {}
        """By all of a packet but its id and name."""
        self._by_tcp: dict[bytes, CachedQuery] = {}
        self._kept_bytes = 0
        """Of the replies in both, as large as they may become."""

    def respond_udp(
        self, packet: bytes, now_utc: float, client: str = ""
    ) -> bytes | Pending | None:
        """Return the response to a datagram, None when there is none to give.

        `now_utc` is wall-clock seconds, the serial of the SOA; `client` the address that asks.
        """
        self._counters.udp_queries += 1
        return self._respond(packet, now_utc, client, self._by_udp)

    def respond_tcp(
        self, packet: bytes, now_utc: float, client: str = ""
    ) -> bytes | Pending | None:
        """Do the same for a message over TCP, without its length; the response may be large."""
        self._counters.tcp_queries += 1
        return self._respond(packet, now_utc, client, self._by_tcp)

    def slip(self, packet: bytes) -> bytes | None:
        """Return an empty response that has the client ask over TCP, None if it is no query."""
        self._counters.udp_queries += 1
        try:
            query = decode_query_untrusted(packet)
        except QueryRejectedError as rejection:
            self._counters.rejected[rejection.reason] += 1
            return None
        self._counters.slipped += 1
        return encode_slip(query)

    def finish_look_up(self, pending: LookUp, plan: LookupResult | OutOfZone) -> bytes | Pending:
        """Answer by what others have said."""
        if isinstance(plan, OutOfZone) or plan.unresolved:
            return _for_recursors(pending.packet, pending.form, plan)
        return self._finish(decode_query_untrusted(pending.packet), pending.form, plan)

    def resume(
        self, pending: Resolve, found: Mapping[bytes, Sequence[Record]], *, now_utc: float
    ) -> bytes:
        """Answer when recursors have been asked for the host names in it.

        `found` is what they said; a target without an entry is taken to be unknown to them.
        """
        answer, ttl_s = pending.found.answer, pending.found.alias_ttl_s
        records = [one for target in pending.targets for one in found.get(target, ())]
        records = [one.moved(one.owner, ttl_s) for one in records]
        if pending.query.type == SRV:
            answer.additional = [*answer.additional, *records]
        else:
            answer.answers = [*answer.answers, *records]
        return self._finish(pending.query, pending.form, pending.found)

    def fail(self, query: Query, room: SizeLimit) -> bytes:
        """Return the answer to a query that no recursor could answer."""
        answer = DnsAnswer(SERVFAIL, is_authoritative=False)
        return self._finish(
            query, ResponseTemplate(query, self._config, is_tcp=False), LookupResult(answer)
        )

    def _respond(
        self, packet: bytes, now_utc: float, client: str, by_form: dict[bytes, CachedQuery]
    ) -> bytes | Pending | None:
        name_end = packet.find(0, HEADER_BYTES) + 1
        known = by_form.get(packet[2:HEADER_BYTES] + packet[name_end:])
        name = packet[HEADER_BYTES:name_end].lower()
        if known is not None:
            reply = known.replies.get(name)
            if reply is not None and reply.stamp.is_current and now_utc < reply.expires_at_utc:
                # Nearly all queries end here.
                response = reply.responses
                head, rest, is_cut = response if isinstance(response, tuple) else next(response)
                counters = self._counters
                counters.responses[reply.rcode] += 1
                counters.shortened += is_cut
                question = packet[HEADER_BYTES : name_end + QUESTION_END_BYTES]
                return b"".join((packet[:2], head, question, rest))
        if known is None or not is_name_untrusted(name):
            try:
                query = decode_query_untrusted(packet)
            except QueryRejectedError as rejection:
                return self._reject(packet, rejection)
            known = self._learn(packet, query, by_form)
            name = query.name.lower()
        form, serial = known.form, int(now_utc)
        asked = LookupRequest(name, form.type, form.room, serial, form.subnet or client)
        try:
            found = self._answerer.look_up(asked)
        except NotAtHandError as missing:
            awaited = Awaited(partial(self._answerer.fetch, asked, missing))
            return LookUp(packet, form, awaited)
        if isinstance(found, OutOfZone) or found.unresolved:
            return _for_recursors(packet, form, found)
        responses, held = _responses(form, name, found, self._rng)
        question = packet[HEADER_BYTES : HEADER_BYTES + len(name) + QUESTION_END_BYTES]
        sent = self._send(packet[:2], question, found.answer.rcode, responses)
        if found.stamp is not None:
            size = max(held * len(sent), REPLY_BYTES_MIN)
            if self._kept_bytes + size > KEPT_BYTES_MAX:
                self._forget()
            self._kept_bytes += size
            known.replies[name] = Reply(
                responses,
                found.answer.rcode,
                found.stamp,
                serial + 1.0 if found.soa else inf,
            )
        return sent

    def _reject(self, packet: bytes, rejection: QueryRejectedError) -> bytes | None:
        self._counters.rejected[rejection.reason] += 1
        if rejection.rcode is None:
            return None
        self._counters.responses[rejection.rcode] += 1
        return encode_rejection(packet, rejection.rcode, rejection.question)

    def _learn(self, packet: bytes, query: Query, by_form: dict[bytes, CachedQuery]) -> CachedQuery:
        """Return what is known of queries like this one, and recognize the next."""
        known = CachedQuery(ResponseTemplate(query, self._config, is_tcp=by_form is self._by_tcp))
        rest = packet[HEADER_BYTES + len(query.name) :]
        if len(rest) <= FORM_BYTES_MAX:
            if len(by_form) >= FORMS_MAX:
                self._forget()
            by_form[packet[2:HEADER_BYTES] + rest] = known
        return known

    def _forget(self) -> None:
        self._by_udp.clear()
        self._by_tcp.clear()
        self._kept_bytes = 0

    def _finish(self, query: Query, form: ResponseTemplate, found: LookupResult) -> bytes:
        responses, _ = _responses(form, query.name.lower(), found, self._rng)
        return self._send(query.id, query.question, found.answer.rcode, responses)

    def _send(
        self, id_: bytes, question: bytes, rcode: int, responses: Response | Iterator[Response]
    ) -> bytes:
        """Count a response, and give it what is the client's."""
        head, rest, is_cut = responses if isinstance(responses, tuple) else next(responses)
        self._counters.responses[rcode] += 1
        self._counters.shortened += is_cut
        return b"".join((id_, head, question, rest))


def _for_recursors(
    packet: bytes, form: ResponseTemplate, found: LookupResult | OutOfZone
) -> Forward | Resolve:
    query = decode_query_untrusted(packet)
    if isinstance(found, OutOfZone):
        return Forward(query, packet, form.is_tcp, form.room)
    return Resolve(query, form, found, found.unresolved)


def _responses(
    form: ResponseTemplate, name: bytes, found: LookupResult, rng: Random
) -> tuple[Response | Iterator[Response], int]:
    """Return the response with what was found for a name in lower case, or many, drawn by `rng`.

    Also how many of them are held at most.
    """
    if found.soa:
        return form.encode_negative(found.answer.rcode, found.soa), 1
    if found.addresses is not None:
        count = len(found.addresses)
        responses = form.addresses(name, found.answer, found.addresses, rng)
    elif found.targets is not None:
        count = len(found.targets)
        responses = form.targets(name, found.answer, found.targets, rng)
    else:
        return form.encode(name, found.answer), 1
    if form.is_tcp or count > HELD_MAX:
        # They are large.
        return responses, 0
    return in_turn(responses, count, rng), HELD_MAX
