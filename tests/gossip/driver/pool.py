"""Helpers that run real members on loopback addresses."""

import gc
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

from gossip import (
    Address,
    Event,
    Gossip,
    GossipConfig,
    Incarnation,
    Keyring,
    LamportTimes,
    Member,
    MemberName,
    MemberStatus,
    PoolConfig,
    SerfConfig,
    local,
)

FAST = GossipConfig(
    swim=replace(
        local(),
        probe_interval_s=0.1,
        probe_timeout_s=0.05,
        gossip_interval_s=0.02,
        retransmit_mult=6,  # so that a rumor does not expire before it reaches every member
        tcp_timeout_s=1.0,
        suspicion_mult=2,
        suspicion_max_mult=2,
    ),
    serf=SerfConfig(broadcast_timeout_s=1.0, leave_propagate_delay_s=0.1),
)
PATIENT = replace(FAST, swim=replace(FAST.swim, probe_interval_s=2.0, probe_timeout_s=1.0))
"""For tests that expect no dropped message: a TCP ping that times out cuts its stream."""
UDP_PROBES = replace(
    PATIENT,
    swim=replace(PATIENT.swim, tcp_pings=False, crash_evidence=False, push_pull_interval_s=0),
)
"""Disables TCP probes and periodic push/pull, so that tests can count streams."""
FAST_LABELLED = replace(FAST, pool=PoolConfig(label="pool"))


class Witness:
    """A running member and the events it delivered."""

    gossip: Gossip

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.on_event: Callable[[Event], None] | None = None

    def record(self, event: Event) -> None:
        self.events.append(event)
        if self.on_event is not None:
            self.on_event(event)

    @property
    def where(self) -> str:
        return str(self.gossip.address)

    def statuses(self) -> dict[str, MemberStatus]:
        return {member.name: member.status for member in self.gossip.members()}

    def of(self, kind: type[Event]) -> list[Event]:
        return [event for event in self.events if isinstance(event, kind)]


@asynccontextmanager
async def started(
    name: str = "n1",
    *,
    host: str = "127.0.0.1",
    port: int = 0,
    config: GossipConfig = FAST,
    keys: list[bytes] | None = None,
    tags: Mapping[str, str] | None = None,
    admit: Callable[[Sequence[Member]], str | None] | None = None,
    incarnation: int = 1,
    on_event: Callable[[Event], None] | None = None,
    save_keys: Callable[[Sequence[bytes]], Awaitable[None]] | None = None,
    clocks: LamportTimes | None = None,
) -> AsyncIterator[Witness]:
    witness = Witness()
    witness.gossip = await Gossip.create(
        config,
        name=MemberName(name),
        bind=Address(host, port),
        tags=tags or {},
        incarnation=Incarnation(incarnation),
        keyring=Keyring(keys) if keys else None,
        on_event=on_event or witness.record,
        save_keys=save_keys,
        clocks=clocks,
        admit=admit,
    )
    try:
        yield witness
    finally:
        await witness.gossip.close()


def open_descriptors() -> int:
    # Collect garbage from earlier tests first, so that it cannot change the count later.
    gc.collect()
    return len(os.listdir("/proc/self/fd"))
