"""`/v1/acl/denied`: ACL denials by token, including unenforced ones. Not in Consul."""

import time
from collections.abc import Generator, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from gossip.serf.events import MemberStatus
from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.denials import Denials, missing_rules
from svcmesh.acl.records import Token
from svcmesh.acl.resolver import UNKNOWN
from svcmesh.api.common.parameters import check_datacenter
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.state.acl_component import AclComponent

if TYPE_CHECKING:
    from svcmesh.acl.reports import DenialReport

ROWS_PER_STEP: Final = 20


async def denied(call: Call) -> Response:
    """List the permissions that each token's requests lacked, according to the agents' reports.

    The response also names the agents that enforce ACLs, and the live agents that sent no report.
    """
    await check_datacenter(call)
    components = call.components
    if components.denied is None:
        raise ApiError(500, "This agent does not collect ACL denial reports")
    reports = components.denied.reports()
    merged, nodes = await run_sliced(_merge(reports))
    names = sorted(
        member.name for member in components.lan.members() if member.status is MemberStatus.ALIVE
    )
    records = await components.store.access.read()
    return await json_response(
        call,
        {
            "Tokens": await run_sliced(_tokens(merged, nodes, records)),
            "Enforced": [node for node, report in sorted(reports.items()) if not report.is_lenient],
            "Unknown": [name for name in names if name not in reports],
        },
    )


def _tokens(
    merged: Denials, nodes: Mapping[str, Iterable[str]], records: AclComponent
) -> Generator[None, None, list[dict[str, object]]]:
    """Build the list of permissions that each token still lacks, yielding between tokens."""
    tokens = list[dict[str, object]]()
    for accessor, denials in merged.by_token().items():
        yield
        token, authorizer = _current_token(records, accessor)
        if authorizer is None:
            # The token was deleted, so further requests with it count as an unknown token.
            continue
        if not (missing := missing_rules(denials, authorizer)):
            continue
        lacks = [lack for _, lack in missing]
        tokens.append({
            "AccessorID": accessor if token is None else token.accessor,
            "Description": "" if token is None else token.description,
            "Rules": [rule for rule, _ in missing],
            "Missing": [
                {
                    "Rule": rule,
                    "Count": lack.count,
                    "Since": format_rfc3339(lack.since_utc),
                    "Last": format_rfc3339(lack.last_utc),
                }
                for rule, lack in missing
            ],
            "Count": sum(lack.count for lack in lacks),
            "Since": format_rfc3339(min(lack.since_utc for lack in lacks)),
            "Last": format_rfc3339(max(lack.last_utc for lack in lacks)),
            "Nodes": [*nodes[accessor]],
        })  # fmt: skip
    return tokens


def _current_token(records: AclComponent, accessor: str) -> tuple[Token | None, Authorizer | None]:
    """Return the stored token with this accessor ID, and its current authorizer.

    The authorizer is None if the token is deleted or expired. The placeholder accessor of unknown
    tokens has an authorizer but no token.
    """
    if accessor == UNKNOWN.accessor:
        return None, UNKNOWN.authorizer
    token = records.get(Token, accessor)
    wall_ms = time.time_ns() // 1_000_000
    return token, None if token is None else records.authorizer_for(token.secret, wall_ms=wall_ms)


def _merge(
    reports: Mapping[str, DenialReport],
) -> Generator[None, None, tuple[Denials, Mapping[str, Iterable[str]]]]:
    """Merge the agents' denial reports. Also return the reporting nodes for each token."""
    merged, nodes = Denials(lambda: 0.0), dict[str, dict[str, None]]()
    for node, report in sorted(reports.items()):
        for start in range(0, len(report.packed), ROWS_PER_STEP):
            rows = report.packed[start : start + ROWS_PER_STEP]
            try:
                merged.merge_untrusted(rows)
            except ValueError:
                break  # A newer version's format: skip it, but count the node as reporting.
            for accessor, *_ in rows:
                nodes.setdefault(accessor, {})[node] = None
            yield
    return merged, nodes
