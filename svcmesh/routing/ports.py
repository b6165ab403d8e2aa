"""Selects the instances with a named port among those that a routing policy has chosen. No I/O.

The port has no part in the policy's decision, so all names of a service lead to the same target.
"""

from collections.abc import Sized

from msgspec.structs import replace

from svcmesh.routing.evaluation import Decision, Source, Step, Unreachable


def select_port[Local: Sized](
    decision: Decision[Local], source: Source[Local], port: str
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
    step = decision.step if choices else step_if_empty
    return replace(decision, step=step, choices=tuple(choices))
