"""Tests ACL filtering of the problem list, and caching of its facts."""

import asyncio

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.diagnostics.detectors.acl import AclFacts
from svcmesh.diagnostics.detectors.agent import AgentFacts
from svcmesh.diagnostics.detectors.store import StoreFacts
from svcmesh.diagnostics.failure_cause import FailureCause
from svcmesh.diagnostics.findings import Facts, Findings
from svcmesh.diagnostics.member_summary import MemberSummary
from svcmesh.diagnostics.problems import Cause, Problem, Severity, Subject, format_problem
from tests.svcmesh.diagnostics.problems import no_names, no_outages, no_routing, visible_problems
from tests.svcmesh.diagnostics.world import World

SERVERS = [
    KnownServer("a", "payroll", ("127.0.0.9", 8300), 1, ServerLiveness.FAILED),
    KnownServer("b", "n1", ("127.0.0.9", 8300), 1, ServerLiveness.ALIVE),
]
MEMBERS = MemberSummary(builds={"1": ["payroll"], "2": ["n1"]}, acls_disabled=["payroll"])
EVERY_SUBJECT = Facts(
    node="n1",
    members=MEMBERS,
    store=StoreFacts(SERVERS, has_leader=False),
    access=AclFacts(members=MEMBERS),
    agent=AgentFacts(clock_drift_s=9.0),
)


def test_outages_are_visible_to_all_and_other_problems_only_to_operators() -> None:
    everything = visible_problems(EVERY_SUBJECT)
    assert everything[0].severity is Severity.OUTAGE
    assert visible_problems(EVERY_SUBJECT, "")[1:] == []
    for policy in ('operator = "read"', 'agent "n1" { policy = "read" }'):
        assert len(visible_problems(EVERY_SUBJECT, policy)) == len(everything)


def test_messages_hide_unreadable_nodes() -> None:
    assert "payroll" in "".join(map(format_problem, visible_problems(EVERY_SUBJECT)))
    policy = 'operator = "read" node "n1" { policy = "read" }'
    assert "payroll" not in "".join(map(format_problem, visible_problems(EVERY_SUBJECT, policy)))


def test_callers_share_cached_facts_unless_they_require_fresh_ones() -> None:
    async def scenario() -> None:
        gathered = 0

        async def gather() -> Facts:
            nonlocal gathered
            gathered += 1
            await asyncio.sleep(0)
            return EVERY_SUBJECT

        findings = Findings(
            World().explainer,
            lambda *_: FailureCause(""),
            gather,
            failing_clients=no_names,
            outages=no_outages(),
            routing=no_routing,
        )
        await asyncio.gather(*(findings.all_problems() for _ in range(5)))
        await findings.all_problems()
        assert gathered == 1
        await findings.problems(ResultFilter(EVERYTHING), age_s_max=0.0)
        assert gathered == 2

    asyncio.run(scenario())


def test_problem_is_formatted_as_one_line() -> None:
    causes = (Cause("refused\nat line 3", node="n1"), Cause("slow"))
    problem = Problem(
        Severity.OUTAGE,
        Subject.SERVICE,
        "web",
        "is down",
        causes=causes,
        more_causes=2,
        advice="Go.",
    )
    assert format_problem(problem) == "web: is down (n1: refused; slow; and 2 more). Go."
    assert format_problem(Problem(Severity.WARNING, Subject.DNS, "n1", "is slow")) == (
        "DNS on n1: is slow"
    )


def test_store_problem_is_blamed_only_on_the_cut_off_server_that_it_concerns() -> None:
    def cause(cut_off: str) -> object:
        store = StoreFacts(
            SERVERS, has_leader=True, unreachable_servers={"payroll": "n3 timed out"}
        )
        facts = Facts(node="n1", store=store, members=MemberSummary(cut_off={cut_off: "silent"}))
        (problem,) = (one for one in visible_problems(facts) if one.subject is Subject.STORE)
        return problem.under and problem.under.name

    assert [cause(name) for name in ("payroll", "n1", "n3")] == ["payroll", "n1", None]
