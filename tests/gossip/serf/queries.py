"""Builds queries, and reads the answers that Serf has sent."""

from collections.abc import Sequence

from gossip.serf.events import Effect, IncomingQuery, QueryReceived
from gossip.types import Address, LamportTime
from gossip.wire.messages import Query, QueryResponse, SerfMessage, UserMessage
from gossip.wire.serf import decode_serf_untrusted
from tests.gossip.machines import Bench, address, name, of_type, sent

ACK, NO_REBROADCAST = 1, 2


def query(
    what: str = "load",
    *,
    ltime: int = 5,
    flags: int = 0,
    filters: Sequence[bytes] = (),
    relay_factor: int = 0,
    payload: bytes = b"",
    requester: Address | None = None,
    timeout_s: float = 10.0,
) -> Query:
    where = requester or address(1)
    return Query(
        ltime=LamportTime(ltime),
        id=77,
        addr=where.packed,
        port=where.port,
        source_node=name(1),
        filters=tuple(filters),
        flags=flags,
        relay_factor=relay_factor,
        timeout_ns=int(timeout_s * 1e9),
        name=what,
        payload=payload,
    )


def received(bench: Bench) -> list[IncomingQuery]:
    return [event.query for event in of_type(QueryReceived, bench.effects)]


def serf_sent(effects: Sequence[Effect]) -> list[tuple[Address, SerfMessage]]:
    return [
        (packet.to, decode_serf_untrusted(message.payload))
        for packet in sent(effects)
        for message in packet.messages
        if isinstance(message, UserMessage)
    ]


def answers_sent(effects: Sequence[Effect]) -> list[tuple[Address, QueryResponse]]:
    return [
        (to, message) for to, message in serf_sent(effects) if isinstance(message, QueryResponse)
    ]
