"""Revises a routing decision on a client agent that is cut off from most other agents. No I/O.

`evaluate` counts the instances on silent nodes as healthy until those nodes are declared failed,
which takes minutes on the small side of a partition. Here, a target or locality whose instances are
all silent counts as empty, provided that the policy then chooses a healthy instance in reach.

Gossip says nothing about the reach of other datacenters and external nodes. So a revision neither
fails over to them nor leaves a stage that uses them, and it sends no request.
"""

from collections.abc import Callable, Iterable, Sequence, Sized
from math import ceil
from typing import cast

from msgspec.structs import replace

from svcmesh.catalog.records import RoutingRecord
from svcmesh.catalog.view.suspects import Suspects
from svcmesh.routing.evaluation import (
    Choice,
    Decision,
    Found,
    Source,
    Stage,
    Step,
    evaluate,
    look_up,
    narrow,
    stages_of,
    with_instances,
)
from svcmesh.routing.selectors import Client

type _StageResults[Local: Sized] = Sequence[tuple[Stage, tuple[Found[Local], ...]]]


class ReachEvaluator[Local: Sized]:
    """Evaluates routing policies, and prefers the instances in reach while the agent is cut off."""

    def __init__(self, suspects: Suspects, nodes_of: Callable[[Local], Iterable[str]]) -> None:
        """`nodes_of` returns the node names of a source's local instances."""
        self._suspects, self._nodes_of = suspects, nodes_of

    def evaluate(
        self, policy: RoutingRecord, source: Source[Local], client: Client
    ) -> Decision[Local] | None:
        """Decide which instances a client gets. Return None if `source` has to fetch some first."""
        usual = evaluate(policy, source, client)
        if usual is None or not self._suspects.silent:
            return usual
        if not any(one.are_healthy and self._is_silent(one) for one in usual.choices):
            return usual
        results = _with_later_stages(policy, source, usual.reached)
        if results is None:
            return None
        usable = self._usable_stages(results, usual)
        if not usable:
            return usual
        sufficient = (at for at, chosen in usable.items() if _count(chosen) >= policy.min_healthy)
        position = next(sufficient, min(usable))
        stage, _ = results[position]
        choices = []
        for choice in usable[position]:
            narrowed = narrow(policy, source, client, choice, is_excluded=self._is_silent)
            if narrowed is None:
                return None
            choices.append(narrowed)
        if any(one.of.target.datacenter for one in choices):
            choices = _with_local_weight(choices, _local_weight(usual.choices))
        step = Step.FAILOVER if position else Step.TARGETS
        reached = tuple(results[: max(position + 1, len(usual.reached))])
        return Decision(step, tuple(choices), stage, reached, self._suspects.silent)

    def _usable_stages(
        self, results: _StageResults[Local], usual: Decision[Local]
    ) -> dict[int, list[Choice[Local]]]:
        """Return the stages that may replace `usual`, by position, without their silent targets."""
        may_leave = all(self._is_silent(one) or self._is_in_reach(one) for one in usual.choices)
        usable = {}
        for position, (stage, found) in enumerate(results):
            chosen = [one for one in with_instances(found) if not self._is_silent(one)]
            if stage is not usual.stage:
                chosen = [one for one in chosen if may_leave and not one.of.target.datacenter]
            if any(map(self._is_in_reach, chosen)):
                usable[position] = chosen
        return usable

    def _is_silent(self, choice: Choice[Local]) -> bool:
        nodes = self._local_nodes(choice)
        return nodes is not None and self._suspects.silent.issuperset(nodes)

    def _is_in_reach(self, choice: Choice[Local]) -> bool:
        nodes = self._local_nodes(choice)
        return nodes is not None and self._suspects.reaches_any(nodes)

    def _local_nodes(self, choice: Choice[Local]) -> Iterable[str] | None:
        """Return the nodes of a target's instances, or None if it is in another datacenter."""
        if choice.of.target.datacenter:
            return None
        return self._nodes_of(cast("Local", choice.instances))


def _with_later_stages[Local: Sized](
    policy: RoutingRecord, source: Source[Local], reached: _StageResults[Local]
) -> _StageResults[Local] | None:
    """Return `reached` and the failovers after it, of which only local ones are looked up."""
    results = [*reached]
    for stage in stages_of(policy, source.datacenter)[len(reached) :]:
        found = look_up(source, (one for one in stage.targets if not one.target.datacenter))
        if found is None:
            return None
        results.append((stage, found))
    return results


def _with_local_weight[Local: Sized](
    choices: Sequence[Choice[Local]], total: int
) -> list[Choice[Local]]:
    """Scale the local targets' weights up to `total`, so that no other datacenter gains traffic."""
    current = _local_weight(choices)

    def scale(choice: Choice[Local]) -> Choice[Local]:
        weight = ceil(choice.of.weight * total / current)
        return replace(choice, of=replace(choice.of, weight=weight))

    return [one if one.of.target.datacenter else scale(one) for one in choices]


def _local_weight[Local: Sized](choices: Iterable[Choice[Local]]) -> int:
    return sum(one.of.weight for one in choices if not one.of.target.datacenter)


def _count[Local: Sized](choices: Iterable[Choice[Local]]) -> int:
    return sum(len(one.instances) for one in choices)
