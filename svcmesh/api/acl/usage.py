"""`/v1/acl/usage`: when and where each token was last seen. Not in Consul."""

import time
from collections import defaultdict
from collections.abc import Generator, Mapping, Sequence

from gossip.serf.events import MemberStatus
from svcmesh.acl.records import Token
from svcmesh.acl.usage_reports import UsageReport
from svcmesh.api.common.parameters import check_datacenter
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response


async def token_usage(call: Call) -> Response:
    """List the last uses of each unexpired token, or of `?accessor`, from the agents' reports.

    The response also names the agents without a report. Failed ones are among them, because a host
    that is down may have a program with a token.
    """
    await check_datacenter(call)
    components = call.components
    if components.token_usage is None:
        raise ApiError(500, "This agent does not collect reports of token uses")
    records, wall_ms = await components.store.access.read(), time.time_ns() // 1_000_000
    accessor = call.param("accessor")
    listed = filter(None, [records.get(Token, accessor)]) if accessor else records.all(Token)
    tokens = [token for token in listed if not token.is_expired(wall_ms=wall_ms)]
    if accessor and not tokens:
        raise ApiError(404, "Requested token does not exist: ACL not found")
    reports = components.token_usage.reports()
    names = {one.name for one in components.lan.members() if one.status is not MemberStatus.LEFT}
    return await json_response(
        call,
        {
            "Datacenter": components.config.datacenter,
            "Since": format_rfc3339(max(report.since_utc for report in reports.values())),
            "Tokens": await run_sliced(_merge(tokens, reports)),
            "Unknown": sorted(names - reports.keys()),
        },
    )


class _Sightings:
    """The agents' reports about one token. The tables have a time for each node name."""

    def __init__(self) -> None:
        self.direct: dict[str, int] = {}
        self.forwarded: dict[str, int] = {}
        self.configured: list[str] = []

    def uses(self) -> list[dict[str, object]]:
        """Return the uses by time, the latest first.

        A server also sees the requests that other agents have reported themselves. Its sighting is
        listed only if no report explains it: then it is from another datacenter or an older agent.
        """
        explained_utc = max(self.direct.values(), default=-1)
        nodes = defaultdict[tuple[int, bool], list[str]](list)
        for node, at_utc in self.direct.items():
            nodes[at_utc, False].append(node)
        for node, at_utc in self.forwarded.items():
            if at_utc > explained_utc and not self.configured:
                nodes[at_utc, True].append(node)
        return [
            {"Time": format_rfc3339(at_utc), "Nodes": names, "Forwarded": is_forwarded}
            for (at_utc, is_forwarded), names in sorted(nodes.items(), reverse=True)
        ]


def _merge(
    tokens: Sequence[Token], reports: Mapping[str, UsageReport]
) -> Generator[None, None, list[dict[str, object]]]:
    """Build each token's entry, yielding between reports and between tokens."""
    sightings = defaultdict[str, _Sightings](_Sightings)
    for node, report in sorted(reports.items()):
        for accessor, at_utc in report.direct.items():
            sightings[accessor.lower()].direct[node] = at_utc
        for accessor, at_utc in report.forwarded.items():
            sightings[accessor.lower()].forwarded[node] = at_utc
        for accessor in report.configured:
            sightings[accessor.lower()].configured.append(node)
        yield
    entries = list[dict[str, object]]()
    for token in tokens:
        found = sightings[token.accessor.lower()]
        entries.append({
            "AccessorID": token.accessor,
            "Description": token.description,
            "Configured": found.configured,
            "Seen": found.uses(),
        })  # fmt: skip
        yield
    return entries
