"""What a problem is, and how it reads. Which one comes first is `root_cause.py`'s to say."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple, TypedDict, Unpack

from msgspec import Struct


class Severity(StrEnum):
    """How bad it is, the worst first."""

    OUTAGE = "outage"
    """Nobody gets an answer: a service has no instance left, or the store no leader."""
    DEGRADED = "degraded"
    """A part is missing, the rest works."""
    FLAPPING = "flapping"
    """A part comes and goes (`catalog/view/flapping.py`)."""
    WARNING = "warning"
    """Nothing is missing yet."""
    MAINTENANCE = "maintenance"
    """A part is missing because somebody wants it so."""


class Subject(StrEnum):
    """What has the problem; of equally bad ones, the first here come first."""

    STORE = "store"
    SERVICE = "service"
    NODE = "node"
    """As its checks and other agents see it."""
    DNS = "dns"
    """Of one agent."""
    ACCESS = "access"
    """Access control, of all agents or of one."""
    BACKUPS = "backups"
    DATACENTER = "datacenter"
    """Another one."""
    AGENT = "agent"
    """One agent, its configuration and its host."""


_CALLED: Final[Mapping[str, str]] = {
    Subject.STORE: "the store",
    Subject.DNS: "DNS",
    Subject.ACCESS: "access control",
    Subject.BACKUPS: "backups",
}
"""Those that need no name."""


class Ref(NamedTuple):
    """What has a problem, by its name in lower case."""

    subject: Subject
    name: str


class Cause(Struct, frozen=True):
    """One check that is not passing, or what else brought a problem about."""

    text: str
    node: str = ""
    service: str = ""
    service_id: str = ""
    check: str = ""
    """The check's name."""
    since_utc: float | None = None
    """None: longer than is remembered, or nobody knows."""
    count: int = 1
    """How many checks say the same; node, service and check are those of one of them."""
    names: tuple[str, ...] = ()
    """Services that the text speaks of."""


class Problem(Struct, frozen=True):
    """One thing that is wrong. It reads as a sentence: subject or name, then the text."""

    severity: Severity
    subject: Subject
    name: str
    """Of the service or node, or of the node whose agent, DNS server or access control it is.

    Empty for what there is one of in a data center."""
    text: str
    since_utc: float | None = None
    causes: tuple[Cause, ...] = ()
    more_causes: int = 0
    """Besides those, and besides what these stand for."""
    services: tuple[str, ...] = ()
    """Of a node: those that lack an instance for it."""
    advice: str = ""
    """What to do, in whole sentences, where the causes do not say it."""
    about: Mapping[str, str] = {}
    """What the service's metadata have for whoever mends it: `ABOUT` in `detectors/services.py`."""
    changes: int = 0
    """How often what flaps has changed since it was quiet."""
    blames: tuple[Ref, ...] = ()
    """What may have brought it about, by what its causes say, the likeliest first."""
    under: Ref | None = None
    """The problem that has brought this one about (`root_cause.py`)."""
    repeats: bool = False
    """Its causes are those of the problem before it in the list."""

    @property
    def ref(self) -> Ref:
        """How others refer to it."""
        return Ref(self.subject, self.name.lower())

    @property
    def cause_count(self) -> int:
        """How many checks are behind it."""
        return sum(cause.count for cause in self.causes) + self.more_causes


class _More(TypedDict, total=False):
    """What else may be said of a problem; see its fields."""

    since_utc: float | None
    causes: tuple[Cause, ...]
    more_causes: int


class ProblemSource(NamedTuple):
    """Who has a problem, to say of it what is wrong and what to do about that."""

    subject: Subject
    name: str = ""

    def problem(
        self, severity: Severity, text: str, advice: str = "", **more: Unpack[_More]
    ) -> Problem:
        """Something is wrong with it."""
        return Problem(severity, *self, text, advice=advice, **more)

    def degraded(self, text: str, advice: str = "", **more: Unpack[_More]) -> Problem:
        """A part of it is missing."""
        return self.problem(Severity.DEGRADED, text, advice, **more)

    def warning(self, text: str, advice: str = "", **more: Unpack[_More]) -> Problem:
        """Nothing is missing yet."""
        return self.problem(Severity.WARNING, text, advice, **more)


def called(subject: str, name: str) -> str:
    """Who has a problem, in words; empty where its text says that."""
    return " on ".join(filter(None, (_CALLED.get(subject, ""), name)))


def sentence(problem: Problem) -> str:
    """A problem in one line, as logs and earlier commands show it."""
    who = called(problem.subject, problem.name)
    said = [_said(cause) for cause in problem.causes]
    if problem.more_causes:
        said.append(f"and {problem.more_causes} more")
    text = f"{who}: {problem.text}" if who else problem.text
    text += f" ({'; '.join(said)})" if said else ""
    return f"{text}. {problem.advice}" if problem.advice else text


def _said(cause: Cause) -> str:
    line, *_ = cause.text.splitlines() or [""]
    if cause.count > 1:
        return f"{cause.count}x {line}"
    return f"{cause.node}: {line}" if cause.node else line
