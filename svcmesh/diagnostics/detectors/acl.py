"""What makes access control weaker than it looks, and tokens of agents that end."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from svcmesh.acl.agent_tokens import TokenKind
from svcmesh.acl.authorizer import Resource
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.member_summary import MemberSummary
from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject
from svcmesh.diagnostics.redaction import nodes_called, some_of

_ACCESS: Final = ProblemSource(Subject.ACCESS)


class CopyFacts(Struct, frozen=True):
    """Why policies and tokens of another data center are not copied to this one."""

    datacenter: str
    why: str
    since_utc: float
    is_copied: bool = False
    """Another server does it: only this one could not."""


class AclFacts(Struct, frozen=True, kw_only=True):
    """What an agent with access control knows."""

    census: MemberSummary = MemberSummary()
    """Of the data center."""
    older_servers: Sequence[str] = ()
    """Names of those whose release has no access control."""
    guessable_tokens: Sequence[str] = ()
    """Accessors of tokens whose secret a person has chosen."""
    has_gossip_key: bool = True
    """Servers show by it what they are, but for the older ones."""
    checks_names: bool = False
    """They show it by the names in their certificates."""
    own_end_utc: Mapping[TokenKind, float] = {}
    """Which of the agent's own tokens end, and when; 0: has ended or was deleted."""
    lenient: Collection[str] = ()
    """Names of agents that judge everybody, and refuse nobody (`acl.enforce`)."""
    failing_copy: CopyFacts | None = None
    lacks: Sequence[str] = ()
    """Why this agent may not know tokens, in sentences."""


def access_problems(facts: AclFacts, sight: ResultFilter, name: str) -> Iterator[Problem]:
    """Go through them; `name` is the agent's own."""
    agent = ProblemSource(Subject.ACCESS, name)
    if not facts.checks_names and (facts.older_servers or not facts.has_gossip_key):
        yield _ACCESS.warning(
            "whoever reaches port 8300 of a server can read every token",
            ("Upgrade all servers" if facts.has_gossip_key else "Set encrypt")
            + ", or set verify_incoming and verify_server_hostname.",
        )
    if facts.older_servers:
        yield _ACCESS.warning(
            f"servers without access control: {nodes_called(facts.older_servers, sight)}",
            "Upgrade them.",
        )
    if facts.census.unguarded:
        yield _ACCESS.warning(
            f"agents without access control: {nodes_called(facts.census.unguarded, sight)}",
            "They let everybody in: set acl.enabled there as on all others.",
        )
    yield from _lenient(facts, sight)
    if facts.failing_copy is not None:
        yield _failing_copy(facts.failing_copy, name)
    if facts.guessable_tokens:
        # Accessors are for who may list tokens.
        seen = facts.guessable_tokens if sight.may_read(Resource.ACL) else ()
        yield _ACCESS.warning(
            "tokens whose secret may not be random, and which no agent knows by itself: "
            + some_of(seen, count=len(facts.guessable_tokens)),
            "Make others in their place.",
        )
    for kind, end_utc in facts.own_end_utc.items():
        end = datetime.fromtimestamp(end_utc, tz=UTC)
        when = f"ends at {end:%Y-%m-%d %H:%M} UTC" if end_utc else "has ended or was deleted"
        yield agent.problem(
            Severity.WARNING if end_utc else Severity.DEGRADED,
            f"its token acl.tokens.{kind} {when}",
            f"Give it one that does not end, with `svcmesh acl set-agent-token {kind} SECRET`.",
        )
    # Without a token it lacks what that was for: that is said already.
    has_ended = facts.own_end_utc.get(TokenKind.AGENT) == 0.0
    for text in () if has_ended else facts.lacks:
        yield agent.degraded(text)


def _lenient(facts: AclFacts, sight: ResultFilter) -> Iterator[Problem]:
    """Whether some agents refuse nobody, or none refuses anybody."""
    judging = facts.census.guarded
    lenient = judging.intersection(facts.lenient)
    how = "set acl.enforce = true there, and run `svcmesh reload`."
    if len(lenient) == len(judging) > 0:
        yield _ACCESS.warning(
            "it is not enforced yet: nobody is refused",
            f"When `svcmesh acl denied` lists nothing new, {how}",
        )
    elif lenient:
        yield _ACCESS.warning(
            f"agents that do not enforce it, and refuse nobody: {nodes_called(lenient, sight)}",
            how[0].upper() + how[1:],
        )


def _failing_copy(copy: CopyFacts, name: str) -> Problem:
    there = copy.datacenter
    advice = (
        "If it is about the token, give the servers one with acl:write there: `svcmesh acl "
        "set-agent-token replication SECRET`."
    )
    if copy.is_copied:
        text = f"cannot copy policies and tokens of {there}, when it has to: {copy.why}"
        return ProblemSource(Subject.ACCESS, name).warning(text, advice, since_utc=copy.since_utc)
    return _ACCESS.degraded(
        f"policies and tokens of {there} are not copied any more: {copy.why}",
        f"What is revoked there goes on counting here. {advice}",
        since_utc=copy.since_utc,
    )
