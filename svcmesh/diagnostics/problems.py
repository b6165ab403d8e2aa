"""The `Problem` type and its text form. `root_cause.py` orders problems."""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple, TypedDict, Unpack

from msgspec import Struct

from svcmesh.lib.phrases import format_count, join_truncated


class Severity(StrEnum):
    """How serious a problem is, from most to least severe."""

    OUTAGE = "outage"
    """Completely unavailable: a service has no healthy instance, or the store has no leader."""
    DEGRADED = "degraded"
    """Partly unavailable."""
    FLAPPING = "flapping"
    """Alternating between healthy and unhealthy (`catalog/history/flapping.py`)."""
    WARNING = "warning"
    """Nothing is unavailable yet."""
    WITHDRAWN = "withdrawn"
    """Planned work left a name that is still looked up without an answer (`routing/absence.py`)."""
    MAINTENANCE = "maintenance"
    """Unavailable because an operator enabled maintenance mode, or scaled a service to zero."""


class Subject(StrEnum):
    """The type of thing that has a problem. Problems of equal impact sort in this order."""

    STORE = "store"
    SERVICE = "service"
    ROUTING = "routing"
    """A routing policy."""
    ZONE = "zone"
    """A zone in which most nodes have failed (`failed_nodes.py`)."""
    NODE = "node"
    """A node, as seen by its checks and by other agents."""
    DNS = "dns"
    """One agent's DNS server."""
    ACCESS = "access"
    """The ACL system, cluster-wide or on one agent."""
    BACKUPS = "backups"
    DATACENTER = "datacenter"
    """A remote datacenter."""
    AGENT = "agent"
    """One agent, its configuration and its host."""


_SUBJECT_LABELS: Final[Mapping[str, str]] = {
    Subject.STORE: "the store",
    Subject.DNS: "DNS",
    Subject.ACCESS: "access control",
    Subject.BACKUPS: "backups",
}
"""Labels for the subjects that a name alone does not identify."""


class Ref(NamedTuple):
    """Identifies the subject of a problem. `name` is lowercase."""

    subject: Subject
    name: str


class Cause(Struct, frozen=True):
    """A failing check or other condition that causes a problem."""

    text: str
    node: str = ""
    service: str = ""
    service_id: str = ""
    check: str = ""
    """The check's name."""
    since_utc: float | None = None
    """None if unknown or before the recorded history."""
    count: int = 1
    """Number of checks with this cause. `node`, `service` and `check` identify one of them."""
    names: tuple[str, ...] = ()
    """Other services that `text` refers to by address."""
    peers: tuple[str, ...] = ()
    """Addresses in `text` other than the checked instance's own, whether registered or not."""
    has_reason: bool = True
    """False if `text` only says that a check has no output."""
    is_node_failure: bool = False
    """True if gossip has declared the agent of `node` failed."""


class Problem(Struct, frozen=True):
    """A problem in the cluster. It is displayed as its subject or name, followed by `text`."""

    severity: Severity
    subject: Subject
    name: str
    """The service, policy, node or datacenter name. For an agent, DNS or ACLs, the node name.

    Empty if the problem concerns the whole local datacenter.
    """
    text: str
    since_utc: float | None = None
    causes: tuple[Cause, ...] = ()
    more_causes: int = 0
    """Number of further causes that `causes` does not list or count."""
    services: tuple[str, ...] = ()
    """For a node problem, the services that have an instance on the node."""
    advice: str = ""
    """What to do, in complete sentences. Empty if the causes are self-explanatory."""
    about: Mapping[str, str] = {}
    """Runbook, dashboard and team from the service's metadata (`ABOUT` in `detectors/services.py`).
    """
    changes: int = 0
    """Number of state changes since the flapping started; 0 if nothing is flapping."""
    flapping: tuple[tuple[str, str], ...] = ()
    """The node and service ID of each flapping instance."""
    blames: tuple[Ref, ...] = ()
    """Candidate root causes, inferred from `causes`, the most likely first."""
    under: Ref | None = None
    """The problem that caused this one (`root_cause.py`)."""
    repeats: bool = False
    """True if the previous problem in the list has the same reason, so both form one entry."""
    clients: tuple[str, ...] = ()
    """The first few nodes or addresses that have looked up the service since the problem began."""
    client_count: int = 0
    is_listed_first: bool = False
    """True if this problem may be the real cause of all others, whatever their severity."""
    is_predicate: bool = False
    """True if the subject and `text` form a sentence without a colon: `n1 has little space`."""
    is_unconfirmed: bool = False
    """True if only the problems that blame the subject suggest that it has one."""
    summary: str = ""
    """The headline's clause for this problem, if that is not its subject and `text`."""
    instance_count: int = 0
    """Number of service instances that the problem affects, which orders equally severe ones."""
    is_host_up: bool | None = None
    """For a node whose agent has failed, whether its host still responds. Otherwise None."""
    is_failed_member: bool = False
    """True for one or many nodes whose agents have failed, and do not keep returning."""
    lookup_name: str = ""
    """The name that has the outage, such as `primary.db`, if its service may still be up."""
    is_failover: bool = False
    """True for a routing policy that answers with the healthy instances of a failover target."""

    @property
    def ref(self) -> Ref:
        """The key by which other problems refer to this problem's subject."""
        return Ref(self.subject, self.name.lower())

    @property
    def metric_subject(self) -> str:
        """The label `subject` in the metrics. Failed hosts have their own, `member`.

        An alert fires once for each label, so a dead host would hide other hosts' failing checks.
        """
        is_member = self.subject is Subject.NODE and self.is_failed_member
        return "member" if is_member else self.subject.value

    @property
    def is_planned(self) -> bool:
        """Whether the problem results from planned work."""
        return self.severity in (Severity.WITHDRAWN, Severity.MAINTENANCE)

    @property
    def cause_count(self) -> int:
        """The total number of failing checks or other causes, listed or not."""
        return sum(cause.count for cause in self.causes) + self.more_causes


class _ProblemDetails(TypedDict, total=False):
    """Optional `Problem` fields that `ProblemSource` methods accept as keywords."""

    since_utc: float | None
    causes: tuple[Cause, ...]
    more_causes: int
    is_listed_first: bool
    is_predicate: bool
    summary: str
    blames: tuple[Ref, ...]


class ProblemSource(NamedTuple):
    """A subject and name, with factory methods for its problems."""

    subject: Subject
    name: str = ""

    def problem(
        self, severity: Severity, text: str, advice: str = "", **more: Unpack[_ProblemDetails]
    ) -> Problem:
        """Return a problem of this subject with the given severity."""
        return Problem(severity, *self, text, advice=advice, **more)

    def degraded(self, text: str, advice: str = "", **more: Unpack[_ProblemDetails]) -> Problem:
        """Return a problem of this subject with severity `DEGRADED`."""
        return self.problem(Severity.DEGRADED, text, advice, **more)

    def warning(self, text: str, advice: str = "", **more: Unpack[_ProblemDetails]) -> Problem:
        """Return a problem of this subject with severity `WARNING`."""
        return self.problem(Severity.WARNING, text, advice, **more)


def subject_label(subject: str, name: str) -> str:
    """Return a label for a problem's subject, such as `DNS on n1`. It may be empty."""
    if subject == Subject.ROUTING:
        return f"routing policy {name}"
    if subject == Subject.ZONE:
        return f"zone {name}"
    return " on ".join(filter(None, (_SUBJECT_LABELS.get(subject, ""), name)))


def format_problem(problem: Problem) -> str:
    """Format a problem with its causes and advice as one line, for logs and older CLI versions."""
    label = subject_label(problem.subject, problem.name)
    causes = [_format_cause(cause) for cause in problem.causes]
    if problem.more_causes:
        causes.append(f"and {problem.more_causes} more")
    text = f"{label}: {problem.text}" if label else problem.text
    if problem.clients:
        causes.append(format_clients(problem.clients, problem.client_count))
    text += f" ({'; '.join(causes)})" if causes else ""
    return f"{text}. {problem.advice}" if problem.advice else text


def format_clients(names: Sequence[str], count: int) -> str:
    """Describe the `count` clients that a problem affects, of which `names` are the first few."""
    listed = join_truncated(names, len(names), count=count)
    return f"looked up by {format_count(count, 'client')} since then: {listed}"


def _format_cause(cause: Cause) -> str:
    line, *_ = cause.text.splitlines() or [""]
    if cause.count > 1:
        return f"{cause.count}x {line}"
    return f"{cause.node}: {line}" if cause.node else line
