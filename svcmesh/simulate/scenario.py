"""Simulation scenarios: pool size, network, gossip settings, faults and expectations.

`scenario_files.py` loads a scenario from TOML or JSON, and `runner.py` runs it.
"""

from dataclasses import dataclass, field, fields
from enum import StrEnum

from gossip.config import GossipConfig
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.errors import ConfigError
from svcmesh.simulate.network import Link

MEMBERS_MAX = 20_000
SERVICES_MAX = ReplicaConfig().records_per_origin_max
DURATION_S_MAX = 7 * 24 * 3600.0
STEP_S_MIN = 0.001
"""Minimum repeat and sampling interval, which ensures that a run makes progress."""


class Start(StrEnum):
    """The membership state at the start of a scenario."""

    JOINED = "joined"
    """All members already know each other."""
    JOINING = "joining"
    """Each member joins the first one at a random time within `joining_s`."""
    FIXED = "fixed"
    """Membership is static, with no failure detection. For catalog tests in very large pools."""


class Action(StrEnum):
    """A fault or event applied to simulated members. Lasting faults end after `for_s`."""

    CRASH = "crash"
    """The process dies and its host refuses connections. It restarts when the fault ends."""
    POWER_OFF = "power-off"
    """Like `CRASH`, but the host is down too and does not respond at all."""
    RESTART = "restart"
    """The process dies and restarts immediately."""
    LEAVE = "leave"
    """The member leaves gracefully. It restarts when the fault ends."""
    JOIN = "join"
    """New members join. They leave when the fault ends."""
    PAUSE = "pause"
    """The process gets no CPU time: messages queue up and no timers run."""
    BLOCK = "block"
    """Incoming and outgoing messages are delayed, while timers keep running."""
    SLOW = "slow"
    """The process spends `service_ms` on each incoming message."""
    LINK = "link"
    """The members' links get the specified latency, loss and duplication."""
    PARTITION = "partition"
    """The members are partitioned from all other members."""
    DEAF = "deaf"
    """All traffic to the members is dropped."""
    MUTE = "mute"
    """All traffic from the members is dropped."""
    EVENT = "event"
    """Each of the members sends a user event."""


_NEEDS_MEMBERSHIP = frozenset(
    (Action.CRASH, Action.POWER_OFF, Action.RESTART, Action.LEAVE, Action.JOIN, Action.EVENT)
)


class Write(StrEnum):
    """A catalog operation that simulated members perform on their own services."""

    REGISTER = "register"
    CHANGE = "change"
    DEREGISTER = "deregister"


@dataclass(frozen=True, kw_only=True, slots=True)
class CatalogWrite:
    """A scheduled catalog write. Times are seconds from the start of the scenario."""

    do: Write
    at_s: float = 0.0
    within_s: float = 0.0
    """Each member writes at a random time within this many seconds."""
    members: int | float | tuple[str, ...] = 1
    """As in `Fault`. `change` and `deregister` choose among members that have services."""
    services: int = 1
    """The number of services that each member writes at once."""

    def __post_init__(self) -> None:
        if self.at_s < 0 or self.within_s < 0:
            raise ConfigError(f"{self.do}: at_s and within_s must not be negative")
        if self.services < 1:
            raise ConfigError(f"{self.do}: services must be at least 1")
        _check_members(self.do, self.members)


def _check_members(do: str, members: int | float | tuple[str, ...]) -> None:
    if isinstance(members, float) and not 0 < members <= 1:
        raise ConfigError(f"{do}: members: a percentage must be above 0% and at most 100%")
    if isinstance(members, int) and not 1 <= members <= MEMBERS_MAX:
        raise ConfigError(f"{do}: members: must be 1 to {MEMBERS_MAX}, got {members}")


@dataclass(frozen=True, kw_only=True, slots=True)
class Fault:
    """A scheduled fault. Times are seconds from the start of the scenario."""

    do: Action
    at_s: float = 0.0
    for_s: float | None = None
    """The fault's duration. None means until the end of the run."""
    every_s: float | None = None
    """Repeat interval, until `until_s`. The same members are affected unless `choose_again`."""
    until_s: float | None = None
    members: int | float | tuple[str, ...] = 1
    """A number of random members (int), a fraction of them (float), or a list of names."""
    choose_again: bool = False
    within_s: float = 0.0
    """The fault hits each member at a random time within this many seconds.

    A partition ignores this and starts at once.
    """
    service_s: float = 0.0
    """Processing time per message, for `slow`."""
    link: Link | None = None
    """The link to apply, for `link`."""

    def __post_init__(self) -> None:
        if self.at_s < 0 or self.within_s < 0:
            raise ConfigError(f"{self.do}: at_s and within_s must not be negative")
        for name in ("for_s", "every_s"):
            value = getattr(self, name)
            if value is not None and value <= 0:
                raise ConfigError(f"{self.do}: {name} must be positive, got {value}")
        if self.every_s is not None and self.every_s < STEP_S_MIN:
            raise ConfigError(f"{self.do}: every_s must be at least {STEP_S_MIN:g}")
        if self.do == Action.JOIN and not isinstance(self.members, int):
            raise ConfigError("join: members must be a number, because the members are new")
        if self.until_s is not None and self.every_s is None:
            raise ConfigError(f"{self.do}: until_s requires every_s")
        if self.do == Action.LINK and self.link is None:
            raise ConfigError("link: needs latency_ms, latency_tail_ms, loss or duplicate")
        if self.do == Action.SLOW and self.service_s <= 0:
            raise ConfigError("slow: service_ms must be positive")
        _check_members(self.do, self.members)


@dataclass(frozen=True, kw_only=True, slots=True)
class Expectations:
    """The properties that a run must satisfy. None or False disables a check."""

    converged_within_s: float | None = None
    """Time after the last fault from which every membership view must be correct."""
    detected_within_s: float | None = None
    """Time within which every healthy member must detect each crash."""
    no_false_failure: bool = False
    """No healthy member may be declared failed."""
    no_resurrection: bool = False
    """No stopped member may reappear as alive once its failure has had time to propagate."""
    event_within_s: float | None = None
    """Time within which each user event must reach 99.99% of the members."""
    catalog_within_s: float | None = None
    """Time within which each catalog change must reach every agent. Replicas must converge."""

    def __post_init__(self) -> None:
        for expectation in fields(self):
            if (getattr(self, expectation.name) or 0) < 0:
                raise ConfigError(f"expect: {expectation.name} must not be negative")


@dataclass(frozen=True, kw_only=True, slots=True)
class Scenario:
    """A simulation's pool, network, faults and expectations. Each seed gives one run."""

    name: str
    description: str = ""
    members: int = 32
    duration_s: float = 120.0
    seeds: tuple[int, ...] = (1,)
    start: Start = Start.JOINED
    joining_s: float = 5.0
    sample_s: float = 1.0
    """Interval at which membership views are compared with the true state."""
    link: Link = field(default_factory=Link)
    service_s: float = 0.0
    """Every member's processing time per incoming message."""
    gossip: GossipConfig = field(default_factory=GossipConfig)
    faults: tuple[Fault, ...] = ()
    writes: tuple[CatalogWrite, ...] = ()
    """If empty, the catalog is not simulated."""
    expect: Expectations = field(default_factory=Expectations)

    def __post_init__(self) -> None:
        if not 1 <= self.members <= MEMBERS_MAX:
            raise ConfigError(f"members: must be 1 to {MEMBERS_MAX}, got {self.members}")
        if not 0 < self.duration_s <= DURATION_S_MAX:
            raise ConfigError(f"duration_s: must be above 0 and at most {DURATION_S_MAX:g}")
        if self.sample_s < STEP_S_MIN:
            raise ConfigError(f"sample_s: must be at least {STEP_S_MIN:g}, got {self.sample_s:g}")
        if self.joining_s < 0 or self.service_s < 0:
            raise ConfigError("joining_s, service_ms: must not be negative")
        if not self.seeds:
            raise ConfigError("seeds: at least one is required")
        starts: list[tuple[str, float]] = [(fault.do, fault.at_s) for fault in self.faults]
        starts += [(write.do, write.at_s) for write in self.writes]
        for what, at_s in starts:
            if at_s > self.duration_s:
                raise ConfigError(f"{what}: at_s is after the end of the run")
        if sum(w.services for w in self.writes if w.do == Write.REGISTER) > SERVICES_MAX:
            raise ConfigError(f"register: a member can have at most {SERVICES_MAX} services")
        for fault in self.faults:
            if self.start == Start.FIXED and fault.do in _NEEDS_MEMBERSHIP:
                raise ConfigError(
                    f'{fault.do}: not allowed with start = "fixed", which disables gossip'
                )
        if self.expect.catalog_within_s is not None and not self.writes:
            raise ConfigError("expect: catalog_within_s: nothing is written to the catalog")
