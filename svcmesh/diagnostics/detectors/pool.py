"""The agent's place among the others: whether it reaches them, and whether its name is its own."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import node_called


class DuplicateName(Struct, frozen=True):
    """Two agents with one name."""

    name: str
    holder: str
    """Where the first one is, who keeps the name."""
    other: str
    since_utc: float


class JoinFacts(Struct, frozen=True):
    """Why those whom the configuration names are not joined."""

    what: str
    """Which pool: `the cluster`."""
    why: str
    since_utc: float


class PoolFacts(Struct, frozen=True, kw_only=True):
    """What one agent knows of its place."""

    is_ready: bool = True
    """It knows what the others know, or is alone."""
    is_alone: bool = False
    """There should be others, and it reaches none."""
    since_utc: float = 0.0
    """Since when the two are so."""
    joins: Sequence[JoinFacts] = ()
    namesakes: Sequence[DuplicateName] = ()
    name_is_at: str = ""
    """Where another agent is that holds our name: this one's services are not shown."""
    id_is_of: str = ""
    """The name of another agent that holds our node id; likewise."""


def pool_problems(facts: PoolFacts, name: str, sight: ResultFilter) -> Iterator[Problem]:
    """What keeps the agent of this name apart, and what agents have one name."""
    agent = ProblemSource(Subject.AGENT, name)
    failures = tuple(
        Cause(f"joining {one.what} fails: {one.why}", since_utc=one.since_utc)
        for one in facts.joins
    )
    if facts.is_alone:
        yield agent.degraded(
            "reaches no other agent, and answers with what it knows itself",
            _way_in(facts.joins)
            or "Look at the network between them, and whether retry_join names one that runs.",
            since_utc=facts.since_utc,
            causes=failures,
        )
    elif not (facts.is_ready or facts.name_is_at or facts.id_is_of):
        yield agent.degraded(
            "does not know yet what the other agents know: requests to it wait",
            _way_in(facts.joins),
            since_utc=facts.since_utc,
            causes=failures,
        )
    else:
        for one, cause in zip(facts.joins, failures, strict=True):
            yield agent.warning(
                f"cannot join {one.what}", _way_in([one]), since_utc=one.since_utc, causes=(cause,)
            )
    hidden = "so others neither see its services nor tell it of theirs"
    if facts.name_is_at:
        yield agent.degraded(
            f"the agent at {facts.name_is_at} has its name, {hidden}",
            "Start one of the two with another node_name.",
        )
    if facts.id_is_of:
        yield agent.degraded(
            f"{node_called(facts.id_is_of, sight)} has its node id, {hidden}",
            _COPIED,
        )
    for pair in facts.namesakes:
        if facts.name_is_at and pair.name == name:
            continue
        yield ProblemSource(Subject.AGENT).degraded(
            f"two agents have the name {node_called(pair.name, sight)}, at {pair.holder} and at "
            f"{pair.other}: the services of one are hidden",
            "Start one of them with another node_name.",
            since_utc=pair.since_utc,
        )


_COPIED: Final = "Was its data_dir copied? Start one of the two without the file node-id in it."
_WAYS_IN: Final = {
    "decrypt": "Its gossip key is not that of the others. Set encrypt to theirs, delete "
    "serf/local.keyring in its data_dir, which counts before that, and start it again.",
    "not-encrypted": "It has a gossip key, and the others have none: see encrypt.",
    "conflicting node ID": _COPIED,
    "wrong datacenter": "Set datacenter to that of the others. Servers of another one are joined "
    "by retry_join_wan.",
}
"""What to do, by a part of the failure."""


def _way_in(joins: Sequence[JoinFacts]) -> str:
    """What to do about the failures, as far as their words say it."""
    ways = (way for part, way in _WAYS_IN.items() if any(part in one.why for one in joins))
    return next(ways, "")
