"""Runs the detectors on given facts."""

import asyncio

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.acl.rules import parse_policy
from svcmesh.diagnostics.detectors.routing import RoutingFacts
from svcmesh.diagnostics.failure_cause import FailureCause
from svcmesh.diagnostics.findings import Facts, Findings
from svcmesh.diagnostics.outages import Outages
from svcmesh.diagnostics.problems import Problem
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.diagnostics.world import World


async def no_names() -> tuple[()]:
    return ()


async def no_routing() -> RoutingFacts:
    return RoutingFacts()


def no_outages() -> Outages:
    agent = FakeAgent()
    return Outages(agent.queries.engine, agent.changes, agent.router, agent.readiness, no_names)


def visible_problems(facts: Facts, policy: str | None = None) -> list[Problem]:
    async def query() -> list[Problem]:
        async def gather() -> Facts:
            return facts

        findings = Findings(
            World().explainer,
            lambda name, _: FailureCause(f"{name} is silent"),
            gather,
            failing_clients=no_names,
            outages=no_outages(),
            routing=no_routing,
        )
        authorizer = EVERYTHING if policy is None else Authorizer(parse_policy(policy).rules)
        return await findings.problems(ResultFilter(authorizer))

    return asyncio.run(query())
