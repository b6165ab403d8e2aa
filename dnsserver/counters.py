"""Counters of the DNS server's activity, for metrics."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from dnsserver.wire.records import RCODE_NAMES


@dataclass(slots=True)
class DnsCounters:
    """The DNS server's activity counters. Read them at any time; only the server updates them."""

    udp_queries: int = 0
    tcp_queries: int = 0
    responses: Counter[int] = field(default_factory=Counter)
    """By response code."""
    recursor_queries: int = 0
    """Queries sent to recursors, counted once however many recursors were tried."""
    rejected: Counter[str] = field(default_factory=Counter)
    """Invalid or unsupported messages, by reason: short, response, opcode, count, oversized,
    question, record, option, version.
    """
    dropped: Counter[str] = field(default_factory=Counter)
    """Dropped packets, connections and queries, by reason: udp_send, udp_receive, tcp_limit,
    tcp_idle, tcp_reset, rate_limit, recursor_failed (once per recursor), recursor_limit,
    recursor_reply, recursor_duplicate (waited in vain for an identical query).
    """
    slipped: int = 0
    """Rate-limited responses that were sent empty with the TC flag."""
    shortened: int = 0
    """Responses with records omitted, whether or not TC was set."""
    tcp_connections: int = 0
    """TCP connections currently open."""
    recursor_cache_hits: int = 0
    """Queries to recursors that the cache made unnecessary."""

    def totals(self) -> dict[str, int]:
        """Return all counters by name. Grouped counters are named like `dropped.tcp_idle`."""
        return dict(self._totals())

    def _totals(self) -> Iterator[tuple[str, int]]:
        yield "recursor_cache_hits", self.recursor_cache_hits
        yield "recursor_queries", self.recursor_queries
        yield "shortened", self.shortened
        yield "slipped", self.slipped
        yield "tcp_connections", self.tcp_connections
        yield "tcp_queries", self.tcp_queries
        yield "udp_queries", self.udp_queries
        for reason, count in self.dropped.items():
            yield f"dropped.{reason}", count
        for reason, count in self.rejected.items():
            yield f"rejected.{reason}", count
        for rcode, count in self.responses.items():
            yield f"responses.{RCODE_NAMES[rcode]}", count
