"""Builds Serf messages, and a bench that has none queued."""

from gossip.types import LamportTime
from gossip.wire.messages import Query, UserEvent
from tests.gossip.machines import Bench, address, name


def event(ltime: int, what: str = "deploy", payload: bytes = b"v1") -> UserEvent:
    return UserEvent(LamportTime(ltime), what, payload, False)


def query(ltime: int, number: int = 1, flags: int = 0) -> Query:
    return Query(
        LamportTime(ltime), number, address(1).packed, 7946, name(1), (), flags, 0, 10**9, "q", b""
    )


def quiet_bench() -> Bench:
    bench = Bench(members=3)
    bench.run_for(5)
    return bench
