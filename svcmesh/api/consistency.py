"""`/v1/agent/consistency`: whether this agent's catalog matches its peers'. Not in Consul."""

import time
from collections.abc import Callable

from msgspec.structs import replace

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.hash_blocking import INDEX, index_of, with_hash_blocking
from svcmesh.api.common.permissions import AGENT_READ
from svcmesh.api.components import Call
from svcmesh.catalog.replica.repair.peer_consistency import Version
from svcmesh.diagnostics.consistency import NamedDifference, PeerReport, Report
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response


def add_routes(endpoints: Endpoints) -> None:
    handler = with_hash_blocking(endpoints.reads, consistency)
    endpoints.add("GET", "/v1/agent/consistency", handler, AGENT_READ, DcForwarding.LOCAL)


async def consistency(call: Call) -> Response:
    """Report the latest catalog comparison with each peer, omitting nodes that ACLs hide."""
    acl_filter = result_filter_of(call)
    report = call.components.consistency.report()
    peers = [
        replace(
            peer, differences=tuple(diff for diff in peer.differences if acl_filter.node(diff.node))
        )
        for peer in report.peers
        if acl_filter.node(peer.name)
    ]
    report = replace(
        report, peers=tuple(peers), unreachable=tuple(filter(acl_filter.node, report.unreachable))
    )
    node = call.components.config.node_name
    # Leave comparison times out of the index, so that they do not wake blocking queries.
    summary = [
        (peer.name, peer.agrees, [diff.node for diff in peer.differences]) for peer in report.peers
    ]
    headers = {
        INDEX: index_of(
            repr((report.agrees, report.is_ready, report.unreachable, summary)).encode()
        )
    }
    body = report_json(report, node=node, now_utc=time.time())
    return await json_response(call, body, headers)


def report_json(report: Report, *, node: str, now_utc: float) -> dict[str, object]:
    """Render a consistency report as JSON, converting ages to timestamps using `now_utc`."""

    def timestamp(ago_s: float) -> str:
        return format_rfc3339(now_utc - ago_s)

    return {
        "Node": node,
        "Agrees": report.agrees,
        "Since": timestamp(report.since_s),
        "LagSeconds": round(report.lag_s, 3),
        "Fingerprint": f"{report.fingerprint:016x}",
        "Ready": report.is_ready,
        "Unreachable": report.unreachable,
        "Peers": [_peer_json(peer, timestamp) for peer in report.peers],
    }


def _peer_json(peer: PeerReport, timestamp: Callable[[float], str]) -> dict[str, object]:
    was_compared = peer.agrees is not None
    return {
        "Node": peer.name,
        "Agrees": peer.agrees,
        "Since": timestamp(peer.since_s) if was_compared else None,
        "Compared": timestamp(peer.compared_s) if was_compared else None,
        "DifferingBuckets": peer.differing_buckets,
        "Differences": [_difference_json(diff, timestamp) for diff in peer.differences],
    }


def _difference_json(diff: NamedDifference, timestamp: Callable[[float], str]) -> dict[str, object]:
    return {
        "Node": diff.node,
        "External": diff.is_external,
        "Ours": _version_json(diff.local),
        "Theirs": _version_json(diff.remote),
        "WeLack": diff.is_missing_locally,
        "Since": timestamp(diff.age_s),
    }


def _version_json(version: Version) -> dict[str, int]:
    return {"Epoch": version.epoch, "Sequence": version.sequence}
