"""The one list of problems: what an agent knows of each subject, put together for one reader.

Facts are gathered once for all readers, and told to each as far as he may see. How to add a subject
is said in the folder's docstring.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.acl.authorizer import EVERYTHING, Resource
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.consistency import Report
from svcmesh.diagnostics.detectors.acl import AclFacts, access_problems
from svcmesh.diagnostics.detectors.agent import AgentFacts, agent_problems, version_problems
from svcmesh.diagnostics.detectors.backups import as_backups, backup_problems
from svcmesh.diagnostics.detectors.certificates import CertificateFacts, certificate_problems
from svcmesh.diagnostics.detectors.config import ConfigFacts, config_problems
from svcmesh.diagnostics.detectors.consistency import disagreements
from svcmesh.diagnostics.detectors.datacenters import datacenter_problems
from svcmesh.diagnostics.detectors.dns import DnsFacts, dns_problems
from svcmesh.diagnostics.detectors.failures import failure_problems
from svcmesh.diagnostics.detectors.hardening import HardeningFacts, hardening_problems
from svcmesh.diagnostics.detectors.host import HostFacts, host_problems
from svcmesh.diagnostics.detectors.mesh import MeshFacts, mesh_problems
from svcmesh.diagnostics.detectors.pool import PoolFacts, pool_problems
from svcmesh.diagnostics.detectors.server_connectivity import contact_problems
from svcmesh.diagnostics.detectors.store import StoreFacts, store_problems
from svcmesh.diagnostics.failure_cause import FailureCause
from svcmesh.diagnostics.instances import Explainer
from svcmesh.diagnostics.member_summary import MemberSummary
from svcmesh.diagnostics.problems import Cause, Problem, Ref, Severity, Subject
from svcmesh.diagnostics.root_cause import arranging
from svcmesh.lib.loop.tasks import SharedTasks, end_all
from svcmesh.lib.loop.time_slicing import in_turns

FRESH_S: Final = 2.0
"""Facts are this old before they are gathered again: a page asks every second."""
OLD_S: Final = 10.0
"""Older ones are not told: whoever asks waits for those that are being gathered."""


class Facts(Struct, frozen=True, kw_only=True):
    """What one agent knows beside its catalog; a subject without facts has no problems."""

    node: str
    """The name of the agent's own node."""
    at_utc: float = 0.0
    """When they were gathered."""
    census: MemberSummary = MemberSummary()
    store: StoreFacts | None = None
    access: AclFacts | None = None
    """None: there is no access control."""
    agent: AgentFacts | None = None
    pool: PoolFacts | None = None
    host: HostFacts | None = None
    dns: DnsFacts | None = None
    certificates: Sequence[CertificateFacts] = ()
    config: ConfigFacts | None = None
    hardening: HardeningFacts | None = None
    datacenters: Sequence[DcHealth] = ()
    """Ours first."""
    failures: Mapping[str, str] = {}
    """Parts of the agent that do not do what they are to, and why."""
    agreement: Report | None = None
    mesh: MeshFacts | None = None
    is_snapshot_agent_unregistered: bool = False


def problems_of(
    facts: Facts, sight: ResultFilter, failures: Callable[[Iterable[str]], list[Cause]]
) -> Iterator[Problem]:
    """All problems but those of services and nodes, in no order, as they are told to one reader.

    `failures` gives the causes why nodes are out, as far as they are seen.
    """
    if facts.store is not None:
        for one in store_problems(facts.store, sight, failures):
            yield replace(one, blames=_cut_off_in(one, facts))
    store_counts = facts.store is None or facts.store.counts
    yield from contact_problems(facts.census.cut_off, sight, store_counts=store_counts)
    yield from backup_problems(
        facts.census.backups_denied,
        sight,
        facts.node,
        is_unregistered=facts.is_snapshot_agent_unregistered,
    )
    yield from datacenter_problems(facts.datacenters)
    if facts.access is not None:
        yield from access_problems(facts.access, sight, facts.node)
    if facts.agent is not None:
        yield from agent_problems(facts.agent, facts.node)
    if facts.pool is not None:
        yield from pool_problems(facts.pool, facts.node, sight)
    if facts.host is not None:
        yield from host_problems(facts.host, facts.node)
    if facts.dns is not None:
        yield from dns_problems(facts.dns, facts.node)
    if facts.config is not None:
        yield from config_problems(facts.config, facts.node)
    if facts.hardening is not None:
        yield from hardening_problems(facts.hardening, facts.node)
    yield from failure_problems(facts.failures, facts.node)
    yield from certificate_problems(facts.certificates, now_utc=facts.at_utc)
    if facts.mesh is not None:
        yield from mesh_problems(facts.mesh, sight, facts.node, now_utc=facts.at_utc)
    yield from version_problems(facts.census.builds, sight)
    if facts.agreement is not None:
        yield from disagreements(facts.agreement, now_utc=facts.at_utc)


def _cut_off_in(problem: Problem, facts: Facts) -> tuple[Ref, ...]:
    """Agents without a way to the servers that a problem of the store comes from."""
    texts = (problem.text, *(cause.text for cause in problem.causes))
    words = {word.strip(",.:;") for text in texts for word in text.split()}
    return tuple(
        Ref(Subject.AGENT, name.lower())
        for name in facts.census.cut_off
        if name == facts.node or name in words
    )


NOT_JUDGED: Final = (
    "no server can say what your token allows, so this is only what is wrong with the agent itself"
)
WAY_OUT: Final = (
    "acl.tokens.agent_master of the agent's own configuration opens the rest without servers."
)


def may_know(
    problem: Problem, sight: ResultFilter, own_name: str, *, in_need: bool = False
) -> bool:
    """Whether somebody is told of a problem that `problems_of` has found.

    What nobody can use any more is told to everybody, the rest to who operates the cluster or this
    agent. While no server can say who that is (`in_need`), what is wrong with this agent is told to
    whoever asks it. What sentences may name is up to `redaction.py`.
    """
    return (
        problem.severity is Severity.OUTAGE
        or (in_need and problem.name == own_name)
        or sight.may_read(Resource.OPERATOR)
        or sight.may_read(Resource.AGENT, own_name)
    )


def _unnamed(problem: Problem, sight: ResultFilter) -> Problem:
    """The problem without the names beside its sentences that `sight` does not reach."""

    def called(name: str) -> str:
        return name if name and sight.node(name) else ""

    if problem.subject is Subject.DATACENTER:
        return problem
    causes = tuple(replace(one, node=called(one.node)) for one in problem.causes)
    return replace(problem, name=called(problem.name), causes=causes)


class Findings:
    """Makes the list whenever somebody asks, until `close`."""

    def __init__(
        self,
        explainer: Explainer,
        verdict: Callable[[str, ResultFilter], FailureCause],
        gather: Callable[[], Awaitable[Facts]],
    ) -> None:
        """Prepare.

        Args:
            explainer: Has the problems of services and nodes.
            verdict: Says why the member of some name was declared failed, to who sees so much.
            gather: Finds out all else. It may take seconds while servers do not answer.
        """
        self._explainer, self._verdict, self._gather = explainer, verdict, gather
        self._facts: Facts | None = None
        self._gathered_at = 0.0
        self._renewing = SharedTasks[None, None]()

    async def problems(
        self, sight: ResultFilter, *, age_s_max: float = OLD_S, in_need: bool = False
    ) -> list[Problem]:
        """What is wrong, the worst first, as far as `sight` goes.

        Args:
            sight: The reader's.
            age_s_max: Facts may be so old.
            in_need: No server can say who the reader is.
        """
        facts = await self._latest(age_s_max)
        catalog = self._explainer.problems(self._verdict, sight, now_utc=facts.at_utc)
        found = [as_backups(one) for one in await catalog.find()]
        found += [
            one if in_need else _unnamed(one, sight)
            for one in problems_of(facts, sight, catalog.failures)
            if may_know(one, sight, facts.node, in_need=in_need)
        ]
        found = await in_turns(arranging(found))
        if in_need:
            found.append(Problem(Severity.WARNING, Subject.ACCESS, "", NOT_JUDGED, advice=WAY_OUT))
        return found

    async def all_problems(self, *, age_s_max: float = OLD_S) -> list[Problem]:
        """The same for who may see everything."""
        return await self.problems(ResultFilter(EVERYTHING), age_s_max=age_s_max)

    @property
    def facts(self) -> Facts | None:
        """What was gathered last; None: nothing yet."""
        return self._facts

    async def recent_facts(self) -> Facts:
        """The same, and not old."""
        return await self._latest(OLD_S)

    async def close(self) -> None:
        """Give up what is under way."""
        await end_all(self._renewing.values())

    async def _latest(self, age_s_max: float) -> Facts:
        age_s = asyncio.get_running_loop().time() - self._gathered_at
        if self._facts is None or age_s > min(FRESH_S, age_s_max):
            renewing = self._renewing.begin(None, self._renew)
            if self._facts is None or age_s > age_s_max:
                await asyncio.shield(renewing)
        assert self._facts is not None
        return self._facts

    async def _renew(self) -> None:
        self._facts = await self._gather()
        self._gathered_at = asyncio.get_running_loop().time()
