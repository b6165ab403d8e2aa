"""The series that an agent exports from the start, before their first event.

Prometheus cannot see the step from an absent series to 1, so `rate` and `increase` would miss the
first event. Components whose totals start at 0 need no entry here.
"""

from collections.abc import Mapping
from typing import Final

from dnsserver.wire.records import RCODE_NAMES
from svcmesh.telemetry.metrics import Metrics, Series

_REASONS: Final[Mapping[str, str]] = {
    "acl.refused": (
        "unknown-token acl:read acl:write agent:read agent:write event:read event:write "
        "intention:read intention:write key:list key:read key:write keyring:read keyring:write "
        "mesh:read mesh:write node:read node:write operator:read operator:write query:read "
        "query:write service:read service:write session:read session:write"
    ),
    "dns.responses": " ".join(RCODE_NAMES.values()),
    "http.refused": (
        "body checks connections event filter head meta operations parameters pipelined record "
        "catalog-records catalog-size "
        "rpc-rate session-ttl slow-head snapshot stalled value"
    ),
    "rpc.refused": (
        "bad-certificate connections connections-of-address expired no-certificate not-encrypted "
        "unknown-authority wrong-name"
    ),
    "xds.refused": "calls connections followed memory message names unread",
}
"""The values of the `reason` label, separated by spaces, by counter name."""

_ERROR_STATUSES: Final = (400, 403, 404, 405, 409, 413, 429, 500, 503)

_COUNTERS: Final = (
    "memberlist.tcp.accept",
    "memberlist.tcp.connect",
    "memberlist.tcp.sent",
    "memberlist.udp.received",
    "memberlist.udp.sent",
    "wan_calls.calls",
)
_SERVER_COUNTERS: Final = (
    "raft.apply",
    "raft.state.candidate",
    "raft.state.follower",
    "raft.state.leader",
)
_SERVER_TIMERS: Final = (
    "kvs.apply",
    "raft.commitTime",
    "raft.leader.dispatchLog",
    "raft.leader.lastContact",
    "raft.rpc.appendEntries.storeLogs",
    "session.apply",
    "txn.apply",
)


def declare_initial_series(metrics: Metrics, *, is_server: bool) -> None:
    """Create the counters and timers that alerts and dashboards read, with a total of 0."""
    for name, reasons in _REASONS.items():
        metrics.declare(counters=(Series(name, (("reason", one),)) for one in reasons.split()))
    metrics.declare(
        counters=(Series("http.errors", (("status", str(one)),)) for one in _ERROR_STATUSES),
    )
    metrics.declare(counters=map(Series, _COUNTERS), samples=[Series("runtime.loop_stall")])
    if is_server:
        metrics.declare(counters=map(Series, _SERVER_COUNTERS), samples=map(Series, _SERVER_TIMERS))
