"""Who was seen calling whom, as sidecars tell it: how often, and why some were refused. No I/O."""

from collections.abc import Generator, Iterable
from typing import Any, Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc.bodies import decoded_untrusted

PAIRS_MAX: Final = 10_000
"""Those that nobody has met for the longest time go first."""
REFUSALS_MAX: Final = 20
"""Kinds of one pair."""
KEPT_S: Final = 7 * 86400.0
TEXT_MAX: Final = 200

Pair = tuple[str, str]
"""Who calls, and whom. An empty caller has shown no certificate that says so."""


class DeniedConnections(Struct, array_like=True):
    """Calls that one thing has ended."""

    count: int = 0
    last_s_utc: float = 0.0
    address: str = ""
    """Where the last one came from."""
    proxy: str = ""
    """Who has refused it."""


class ConnectionStats(Struct, array_like=True):
    """Calls of one service to another."""

    allowed: int = 0
    last_s_utc: float = 0.0
    """When one was let in."""
    refused: dict[str, DeniedConnections] = field(default_factory=dict)
    """By the intention, or by what was wrong with the certificate; empty: none allows it."""

    def add(self, other: "ConnectionStats") -> None:
        """Take in what somebody else has seen."""
        self.allowed += other.allowed
        self.last_s_utc = max(self.last_s_utc, other.last_s_utc)
        for why, one in other.refused.items():
            mine = self.refused.get(why)
            if mine is None:
                if len(self.refused) < REFUSALS_MAX:
                    self.refused[why] = replace(one)
                continue
            mine.count += one.count
            if one.last_s_utc > mine.last_s_utc:
                mine.last_s_utc, mine.address, mine.proxy = (
                    one.last_s_utc, one.address, one.proxy,
                )  # fmt: skip

    @property
    def latest_s_utc(self) -> float:
        """When the last call was seen."""
        return max([self.last_s_utc, *(one.last_s_utc for one in self.refused.values())])


_Rows = list[tuple[str, str, ConnectionStats]]
_DECODER: Final = msgspec.msgpack.Decoder(_Rows)


class ConnectionStatsTable:
    """All pairs that one agent, or many together, have seen."""

    def __init__(self) -> None:
        self._pairs: BoundedDict[Pair, ConnectionStats] = BoundedDict(PAIRS_MAX)
        self.version = 0
        """Rises with each call."""

    def note(self, source: str, destination: str, seen: ConnectionStats) -> None:
        """Add calls of one service to another."""
        self.version += 1
        pair = source[:TEXT_MAX], destination[:TEXT_MAX]
        known = self._pairs.get(pair) or ConnectionStats()
        known.add(seen)
        self._pairs[pair] = known

    def since(self, at_s_utc: float) -> Iterable[tuple[Pair, ConnectionStats]]:
        """Those with a call after a time, by name."""
        found = [(pair, one) for pair, one in self._pairs.items() if one.latest_s_utc > at_s_utc]
        return sorted(found, key=lambda row: row[0])

    def between(self, source: str, destination: str, *, since_s_utc: float) -> ConnectionStats:
        """Return the total of the calls between two services, ignoring the case of their names."""
        total, wanted = ConnectionStats(), (source.lower(), destination.lower())
        for (caller, callee), one in self._pairs.items():
            if (caller.lower(), callee.lower()) == wanted and one.latest_s_utc > since_s_utc:
                total.add(one)
        return total

    def pack(self, *, now_utc: float) -> bytes:
        """All that are not too old, for a file or another agent."""
        return msgspec.msgpack.encode([[*pair, one] for pair, one in self.since(now_utc - KEPT_S)])

    def merge_untrusted(
        self,
        packed: Any,  # noqa: ANN401 -- bytes, if it is right
    ) -> Generator[None, None, None]:
        """Add what `pack` gave, here or elsewhere, in short steps.

        Raises:
            DecodeError: It is something else.
        """
        for source, destination, seen in decoded_untrusted(_DECODER.decode, packed, "mesh-seen"):
            self.note(source, destination, seen)
            yield
