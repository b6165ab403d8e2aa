"""Scenarios: how many members, on what network, with which settings, and what happens to them when.

A scenario is a value. `scenario_files.py` reads one from TOML or JSON, `runner.py` plays it.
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
"""Nothing is repeated sooner, or the run would not get on."""


class Start(StrEnum):
    """What the members know of each other when the clock starts."""

    JOINED = "joined"
    """All of all, and have done for long."""
    JOINING = "joining"
    """Nothing: each joins the first one, spread over `joining_s`."""
    FIXED = "fixed"
    """All of all, for good: nobody checks on anybody. For catalogs of very large pools."""


class Action(StrEnum):
    """What can happen to members. Whatever lasts ends after `for_s`."""

    CRASH = "crash"
    """The process dies; its host refuses connections. At the end it is started again."""
    POWER_OFF = "power-off"
    """The host goes too: nothing refuses, everything is silent."""
    RESTART = "restart"
    """The process dies and is started again at once."""
    LEAVE = "leave"
    """Graceful. At the end it is started again."""
    JOIN = "join"
    """New members come. At the end they leave."""
    PAUSE = "pause"
    """The process gets no processor: what arrives waits, no timer runs, the clock goes on."""
    BLOCK = "block"
    """Messages wait before they are sent and after they have come; timers and the clock go on."""
    SLOW = "slow"
    """The process works `service_ms` on everything that arrives."""
    LINK = "link"
    """The members' links become as said."""
    PARTITION = "partition"
    """They and all others do not reach each other."""
    DEAF = "deaf"
    """Nothing reaches them, though they are heard."""
    MUTE = "mute"
    """Nothing that they send arrives, though they hear."""
    EVENT = "event"
    """They send a user event."""


_NEEDS_MEMBERSHIP = frozenset(
    (Action.CRASH, Action.POWER_OFF, Action.RESTART, Action.LEAVE, Action.JOIN, Action.EVENT)
)


class Write(StrEnum):
    """What members can do to the catalog: each to services of its own host."""

    REGISTER = "register"
    CHANGE = "change"
    DEREGISTER = "deregister"


@dataclass(frozen=True, kw_only=True, slots=True)
class CatalogWrite:
    """Members write to the catalog. Seconds count from when the pool stands."""

    do: Write
    at_s: float = 0.0
    within_s: float = 0.0
    """Each member writes at a random instant in so many seconds."""
    members: int | float | tuple[str, ...] = 1
    """As of a fault; `change` and `deregister` choose among those that have services."""
    services: int = 1
    """How many services each member has at one moment."""

    def __post_init__(self) -> None:
        if self.at_s < 0 or self.within_s < 0:
            raise ConfigError(f"{self.do}: at_s and within_s must not be negative")
        if self.services < 1:
            raise ConfigError(f"{self.do}: services must be at least 1")
        _check_members(self.do, self.members)


def _check_members(do: str, members: int | float | tuple[str, ...]) -> None:
    if isinstance(members, float) and not 0 < members <= 1:
        raise ConfigError(f"{do}: members: a share is above 0 and at most 1")
    if isinstance(members, int) and not 1 <= members <= MEMBERS_MAX:
        raise ConfigError(f"{do}: members: 1 to {MEMBERS_MAX}, got {members}")


@dataclass(frozen=True, kw_only=True, slots=True)
class Fault:
    """One line of the timeline. Seconds count from when the pool stands."""

    do: Action
    at_s: float = 0.0
    for_s: float | None = None
    """How long it lasts; None is to the end."""
    every_s: float | None = None
    """Again after so long, until `until_s`, to the same members unless `choose_again`."""
    until_s: float | None = None
    members: int | float | tuple[str, ...] = 1
    """So many at random, such a share of all (a float), or these by name."""
    choose_again: bool = False
    within_s: float = 0.0
    """Each is struck at a random instant in so many seconds."""
    service_s: float = 0.0
    """For `slow`."""
    link: Link | None = None
    """For `link`."""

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
            raise ConfigError("join: members must be a number: they are new")
        if self.until_s is not None and self.every_s is None:
            raise ConfigError(f"{self.do}: until_s goes with every_s")
        if self.do == Action.LINK and self.link is None:
            raise ConfigError("link: needs latency_ms, latency_tail_ms, loss or duplicate")
        if self.do == Action.SLOW and self.service_s <= 0:
            raise ConfigError("slow: service_ms must be positive")
        _check_members(self.do, self.members)


@dataclass(frozen=True, kw_only=True, slots=True)
class Expectations:
    """What a run has to show; None and False expect nothing."""

    converged_within_s: float | None = None
    """Every view is right so long after the last fault has ended, and at the end."""
    detected_within_s: float | None = None
    """Every crash is known to every member so soon."""
    no_false_failure: bool = False
    """No member that runs undisturbed is declared failed by anybody."""
    no_resurrection: bool = False
    """No member is seen alive once it has gone for good and all had time to know."""
    event_within_s: float | None = None
    """99.99 % of the members have every user event so soon."""
    catalog_within_s: float | None = None
    """Every agent has each change of the catalog so soon, and in the end all have the same."""

    def __post_init__(self) -> None:
        for each in fields(self):
            if (getattr(self, each.name) or 0) < 0:
                raise ConfigError(f"expect: {each.name} must not be negative")


@dataclass(frozen=True, kw_only=True, slots=True)
class Scenario:
    """Everything that a run follows from, but the seed."""

    name: str
    description: str = ""
    members: int = 32
    duration_s: float = 120.0
    seeds: tuple[int, ...] = (1,)
    start: Start = Start.JOINED
    joining_s: float = 5.0
    sample_s: float = 1.0
    """How often the views are compared with the truth."""
    link: Link = field(default_factory=Link)
    service_s: float = 0.0
    """How long every process works on everything that arrives."""
    gossip: GossipConfig = field(default_factory=GossipConfig)
    faults: tuple[Fault, ...] = ()
    writes: tuple[CatalogWrite, ...] = ()
    """Without any, members have no catalog."""
    expect: Expectations = field(default_factory=Expectations)

    def __post_init__(self) -> None:
        if not 1 <= self.members <= MEMBERS_MAX:
            raise ConfigError(f"members: 1 to {MEMBERS_MAX}, got {self.members}")
        if not 0 < self.duration_s <= DURATION_S_MAX:
            raise ConfigError(f"duration_s: above 0, at most {DURATION_S_MAX:g}")
        if self.sample_s < STEP_S_MIN:
            raise ConfigError(f"sample_s: at least {STEP_S_MIN:g}, got {self.sample_s:g}")
        if self.joining_s < 0 or self.service_s < 0:
            raise ConfigError("joining_s, service_ms: must not be negative")
        if not self.seeds:
            raise ConfigError("seeds: at least one")
        starts: list[tuple[str, float]] = [(one.do, one.at_s) for one in self.faults]
        starts += [(one.do, one.at_s) for one in self.writes]
        for what, at_s in starts:
            if at_s > self.duration_s:
                raise ConfigError(f"{what}: at_s is after the end of the run")
        if sum(one.services for one in self.writes if one.do == Write.REGISTER) > SERVICES_MAX:
            raise ConfigError(f"register: a member has at most {SERVICES_MAX} services")
        for fault in self.faults:
            if self.start == Start.FIXED and fault.do in _NEEDS_MEMBERSHIP:
                raise ConfigError(
                    f'{fault.do}: not with start = "fixed", where nobody would notice'
                )
        if self.expect.catalog_within_s is not None and not self.writes:
            raise ConfigError("expect: catalog_within_s: nothing is written to the catalog")
