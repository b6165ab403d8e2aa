"""Renders problems, with the changes that preceded them, for the diagnostic endpoints."""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import orjson

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.edits import edits_json, store_edits
from svcmesh.api.common.explanations import has_discovery
from svcmesh.api.components import Call
from svcmesh.diagnostics.headline import headline
from svcmesh.diagnostics.preceding.changes import PrecedingChange
from svcmesh.diagnostics.preceding.finder import Preceded, changed_first
from svcmesh.diagnostics.problems import Cause, Problem
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.net.http.encoding import json_bytes

PROBLEMS_SHOWN: Final = 200
"""The maximum number of problems listed, most severe first. The counts include all."""
BEFORE_SHOWN: Final = 5
"""The maximum number of preceding changes listed per problem. `BeforeCount` includes all."""
NODES_SHOWN: Final = 3


async def with_changes(call: Call, problems: Sequence[Problem]) -> list[Preceded]:
    """Pair each problem with the preceding changes that the request's token can read."""
    return await call.components.preceding.find(problems, result_filter_of(call), store_edits(call))


async def list_problems(
    call: Call, problems: Sequence[Problem]
) -> tuple[list[Problem], list[dict[str, object]]]:
    """Return all problems in display order, and the JSON of the first `PROBLEMS_SHOWN`.

    Those first problems are paired with their preceding changes and sorted by `changed_first`.
    """
    shown = changed_first(await with_changes(call, problems[:PROBLEMS_SHOWN]))
    ordered = [*(problem for problem, _ in shown), *problems[PROBLEMS_SHOWN:]]
    return ordered, [problem_json(*pair) for pair in shown]


async def problems_json(call: Call, problems: Sequence[Problem]) -> list[dict[str, object]]:
    """Render problems in the given order."""
    return [problem_json(*pair) for pair in await with_changes(call, problems)]


def summary_of(call: Call, problems: Sequence[Problem]) -> str:
    """Return the headline for the problems from `list_problems`."""
    return headline(problems, has_discovery=has_discovery(call))


def optional_timestamp(at_utc: float | None) -> str | None:
    return None if at_utc is None else _timestamp(at_utc)


_timestamp: Final = lru_cache(4 * PROBLEMS_SHOWN)(format_rfc3339)
"""Cached, because every response repeats the same start times."""


@lru_cache(2 * PROBLEMS_SHOWN)
def _before_json(changes: tuple[PrecedingChange, ...], began_utc: float) -> orjson.Fragment:
    rows = [
        {
            "At": format_rfc3339(change.at_utc),
            "Seconds": round(began_utc - change.at_utc, 1),
            "Subject": change.subject,
            "Name": change.name,
            "What": change.edit.field,
            "From": change.edit.old,
            "To": change.edit.new,
            "Also": edits_json(change.more_edits),
            "Nodes": change.nodes[:NODES_SHOWN],
            "NodeCount": len(change.nodes),
            "By": change.accessor,
            "Note": change.note,
        }
        for change in changes
    ]
    return orjson.Fragment(json_bytes(rows))


def problem_json(problem: Problem, before: tuple[PrecedingChange, ...]) -> dict[str, object]:
    return {
        "Severity": problem.severity,
        "Subject": problem.subject,
        "Name": problem.name,
        "Text": problem.text,
        "IsPredicate": problem.is_predicate,
        "Since": optional_timestamp(problem.since_utc),
        "Causes": [cause_json(cause) for cause in problem.causes],
        "CauseCount": problem.cause_count,
        "Services": list(problem.services),
        "Clients": problem.clients,
        "ClientCount": problem.client_count,
        "Advice": problem.advice,
        "About": problem.about,
        "Changes": problem.changes,
        "Before": _before_json(before[:BEFORE_SHOWN], problem.since_utc) if before else (),
        "BeforeCount": len(before),
        "Flapping": problem.flapping,
        "Repeats": problem.repeats,
        "Under": None
        if problem.under is None
        else {"Subject": problem.under[0], "Name": problem.under[1]},
    }


def cause_json(cause: Cause) -> dict[str, object]:
    return {
        "Text": cause.text,
        "Node": cause.node,
        "Service": cause.service,
        "ServiceID": cause.service_id,
        "Check": cause.check,
        "Since": optional_timestamp(cause.since_utc),
        "Count": cause.count,
        "Names": cause.names,
    }
