"""Selects the instances with a named port among those that a routing policy has chosen. No I/O.

The port has no part in the policy's decision, so all names of a service lead to the same target.
The exception is a move, which returns to the local instances instead of leaving a name empty.
"""

from collections.abc import Sized

from msgspec.structs import replace

from svcmesh.catalog.records import RoutingRecord, is_move
from svcmesh.routing.evaluation import Choice, Decision, Source, Step, Unreachable, stages_of


def select_port[Local: Sized](
    policy: RoutingRecord, decision: Decision[Local], source: Source[Local], port: str
) -> Decision[Local] | None:
    """Restrict `decision` to a lowercase port name. Return None if `source` has to fetch first."""
    results = []
    for choice in decision.choices:
        selector = replace(
            choice.of.selector,
            includes_failing=not choice.are_healthy,
            scope=choice.scope,
            port=port,
        )
        datacenter = choice.of.target.datacenter
        results.append(
            source.remote(datacenter, selector) if datacenter else source.local(selector)
        )
    choices, step_if_empty = [], Step.NONE if decision.choices else decision.step
    for choice, result in zip(decision.choices, results, strict=True):
        if result is None:
            return None
        if isinstance(result, Unreachable):
            step_if_empty, result = Step.UNREACHABLE, result.last_known
        if result:
            choices.append(replace(choice, instances=result))
    if not choices and is_move(policy):
        return _stay_local(policy, decision, source, port)
    step = decision.step if choices else step_if_empty
    return replace(decision, step=step, choices=tuple(choices))


def _stay_local[Local: Sized](
    move: RoutingRecord, decision: Decision[Local], source: Source[Local], port: str
) -> Decision[Local] | None:
    _, stage, *_ = stages_of(move, source.datacenter)
    (local,) = stage.targets
    if (found := source.local(replace(local.selector, port=port))) is None:
        return None
    if not len(found):
        return replace(decision, step=Step.NONE, choices=())
    return replace(decision, step=Step.FAILOVER, choices=(Choice(local, found),), stage=stage)
