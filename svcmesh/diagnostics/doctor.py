"""`svcmesh doctor`: what is wrong with the way to each member of the pool, in sentences.

Network faults hide well in a gossip pool: relays and TCP stand in for blocked UDP until they too
are busy. So everything is tried on its own with every member, a few of them at a time.
"""

import asyncio
from collections.abc import Callable
from hashlib import sha256
from typing import Final

from msgspec import Struct

from gossip.config import GossipConfig
from gossip.driver.diagnosis import PINGS, Diagnosis
from gossip.serf.events import Member, MemberStatus
from gossip.swim.history import StateChange
from gossip.types import MemberName
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan.pool import GossipPool
from svcmesh.diagnostics.detectors.agent import AgentFacts
from svcmesh.diagnostics.failure_cause import FailureCause, verdict_of
from svcmesh.lib.loop.tasks import SharedTasks, end_all

AT_ONCE_MAX: Final = 16
"""Members that are examined at the same time."""
TRIED: Final = (MemberStatus.ALIVE, MemberStatus.LEAVING, MemberStatus.FAILED)
"""A failed one too: that its host refuses, or that it does answer, is what an operator asks for."""

SLOW_RTT_S: Final = 0.25
"""Half of the LAN's probe timeout: above it every hiccup is a missed probe."""

PLAIN: Final = "plain text"
UNKNOWN: Final = "unknown"


class MemberReport(Struct, frozen=True):
    """One member as it was reached."""

    diagnosis: Diagnosis
    is_failed: bool
    """Whether the pool takes it for failed."""
    seal: str
    """The fingerprint of the key that it sends with, or `PLAIN` or `UNKNOWN`."""
    problems: tuple[str, ...]


class MemberStatusReport(Struct, frozen=True):
    """How one member is seen, and what has been said of it."""

    member: Member | None
    """None if it is not remembered any more."""
    timeline: tuple[tuple[float, StateChange], ...]
    """Oldest first, with wall-clock seconds."""


class DoctorReport(Struct, frozen=True):
    """What an examination found."""

    own: AgentFacts
    """How this agent does itself."""
    key: str
    """The fingerprint of our primary key, or `PLAIN` when we send plain text."""
    members: tuple[MemberReport, ...]
    """Those with problems first, then by name."""

    @property
    def is_healthy(self) -> bool:
        """Whether all can be reached as they should."""
        return not any(member.problems for member in self.members)


def fingerprint(key: bytes | None) -> str:
    """A short name for a key that gives nothing of it away."""
    return PLAIN if key is None else sha256(key).hexdigest()[:8]


def network_problems(found: Diagnosis, *, datagram_bytes: int) -> list[str]:
    """What is wrong with the way to a member, in sentences."""
    problems = []
    port = found.address.port
    if found.udp_rtt_s is None and found.tcp_rtt_s is None:
        return [f"does not answer at all ({found.tcp_error})"]
    if found.udp_rtt_s is None:
        problems.append(f"no answer by UDP, but by TCP: is UDP port {port} blocked on the way?")
    elif found.udp_lost:
        problems.append(f"{found.udp_lost} of {PINGS} UDP pings were lost")
    if found.tcp_rtt_s is None:
        problems.append(f"no answer by TCP: {found.tcp_error}")
    # Where small datagrams are lost too, that none of the larger ones arrived says nothing more.
    is_measured = found.udp_rtt_s is not None and not (found.udp_lost and not found.datagram_bytes)
    if is_measured and found.datagram_bytes < datagram_bytes:
        problems.append(
            f"datagrams above {found.datagram_bytes} bytes do not arrive: "
            f"we send up to {datagram_bytes} (udp_buffer_bytes)"
        )
    if found.udp_rtt_s is not None and found.udp_rtt_s > SLOW_RTT_S:
        problems.append(f"slow: {found.udp_rtt_s * 1000:.0f} ms for a round trip")
    return problems


def failed_problems(found: Diagnosis, problems: list[str]) -> list[str]:
    """What is wrong with a member that the pool has declared failed, instead of `problems`."""
    if found.udp_rtt_s is None and found.tcp_rtt_s is None:
        return [f"has failed, and does not answer at all ({found.tcp_error})"]
    return ["is listed as failed, but answers this agent", *problems]


def seal_problems(seal: str, *, own: str) -> list[str]:
    """How a member's encryption differs from ours: the pool is on its way, or somebody was left."""
    if seal == own:
        return []
    if seal == PLAIN:
        return ["sends plain text"]
    return ["encrypts, this agent does not" if own == PLAIN else f"sends with key {seal}"]


class Doctor:
    """Says how members are seen, and examines the pool: who asks meanwhile shares the result."""

    def __init__(
        self, pool: GossipPool, config: GossipConfig, own: Callable[[], AgentFacts]
    ) -> None:
        """`pool` is our member of it, `config` its settings, and `own` tells how we do."""
        self._pool, self._own = pool, own
        self._sends_encrypted = config.pool.verify_outgoing
        self._datagram_bytes = config.swim.udp_buffer_bytes
        self._examining = SharedTasks[None, DoctorReport]()

    def why(self, name: str) -> MemberStatusReport | None:
        """How a member is seen and why; None if nothing is known of it."""
        gossip = self._pool.gossip
        member = gossip.member(MemberName(name))
        timeline = tuple(gossip.accusations(MemberName(name)))
        return MemberStatusReport(member, timeline) if member is not None or timeline else None

    def verdict(self, name: str, sight: ResultFilter) -> FailureCause:
        """Why a member was declared failed, as far as `sight` goes."""
        steps = self._pool.gossip.accusations(MemberName(name))
        return verdict_of([step for _, step in steps], sight)

    async def examine(self) -> DoctorReport:
        """Try every member that has not left.

        That takes seconds where some do not answer, and longer in large pools.
        """
        return await asyncio.shield(self._examining.begin(None, self._examine))

    async def close(self) -> None:
        """Give up what is under way."""
        await end_all(self._examining.values())

    async def _examine(self) -> DoctorReport:
        gossip = self._pool.gossip
        others = [m for m in gossip.members() if m.status in TRIED and m.name != gossip.local.name]
        turns = asyncio.Semaphore(AT_ONCE_MAX)

        async def examine(member: Member) -> MemberReport:
            async with turns:
                diagnosis = await gossip.diagnose(member.name)
            return self._report(diagnosis, is_failed=member.status is MemberStatus.FAILED)

        members = await asyncio.gather(*(examine(member) for member in others))
        return DoctorReport(
            own=self._own(),
            key=fingerprint(self._own_key),
            members=tuple(sorted(members, key=lambda m: (not m.problems, m.diagnosis.name))),
        )

    @property
    def _own_key(self) -> bytes | None:
        keys = self._pool.keys
        return keys.primary if keys is not None and self._sends_encrypted else None

    def _report(self, diagnosis: Diagnosis, *, is_failed: bool) -> MemberReport:
        seal = UNKNOWN
        if diagnosis.udp_rtt_s is not None:
            seal = fingerprint(self._pool.gossip.seal_key(diagnosis.address))
        problems = network_problems(diagnosis, datagram_bytes=self._datagram_bytes)
        if self._pool.keys is not None and seal != UNKNOWN:
            problems += seal_problems(seal, own=fingerprint(self._own_key))
        if is_failed:
            problems = failed_problems(diagnosis, problems)
        return MemberReport(diagnosis, is_failed, seal, tuple(problems))
