"""Configures the access logs through which a sidecar reports its callers. No I/O.

`AccessLogStream` receives them. Closed connections are all reported. Open connections and requests
are reported once they have lasted for a second, and from then on at random, about once a minute.
Reporting them every second would overload the agent of a service with many connections.
"""

from typing import Final

from svcmesh.integrations.xds.encoding import TYPE, Json

FLUSH_INTERVAL: Final = "1s"
"""How often Envoy considers reporting each open connection or request."""

_YOUNG_MS: Final = 2500
_SAMPLED_PERCENT: Final = 2
_NAMESPACE: Final = "svcmesh"

_MARK_REQUESTS: Final = f"""
local reported_at = {{}}
function envoy_on_request(request)
  local info = request:streamInfo()
  local caller = info:downstreamSslConnection():uriSanPeerCertificate()[1] or ""
  local now = os.time()
  if math.abs(now - (reported_at[caller] or 0)) >= 5 then
    reported_at[caller] = now
    info:dynamicMetadata():set("{_NAMESPACE}", "report", true)
  end
end
"""
REQUEST_MARKER: Final[Json] = {
    "name": "mark",
    "typed_config": {
        "@type": f"{TYPE}envoy.extensions.filters.http.lua.v3.Lua",
        "default_source_code": {"inline_string": _MARK_REQUESTS},
    },
}
"""An HTTP filter that selects one request per caller and worker every 5 seconds for reporting.

Envoy has no log for open HTTP connections, so a caller that sends short requests over a pooled
connection would otherwise go unreported until that connection closes."""


def closed_connections(token: str) -> list[Json]:
    """Return the inbound listener's Envoy access log, which reports closed connections.

    Envoy sends the reports to the local agent, with the ACL token `token`.
    """
    return [_log("Tcp", token)]


def open_connections(token: str) -> list[Json]:
    """Return the Envoy access log through which a sidecar reports open incoming connections."""
    return [_log("Tcp", token) | {"filter": _still_open("TcpPeriodic")}]


def requests(token: str) -> list[Json]:
    """Return the Envoy access log through which a sidecar reports incoming HTTP requests.

    It reports long-running requests, and finished requests that `REQUEST_MARKER` selected. Envoy
    sends the reports to the local agent, with the ACL token `token`.
    """
    marked = {"filter": _NAMESPACE, "path": [{"key": "report"}], "value": {"bool_match": True}}
    is_marked = {"metadata_filter": {"matcher": marked, "match_if_key_not_found": False}}
    finished = _all(_of_type("DownstreamEnd"), is_marked)
    return [_log("Http", token) | {"filter": _any(_still_open("DownstreamPeriodic"), finished)}]


def _still_open(log_type: str) -> Json:
    limit = {"default_value": _YOUNG_MS, "runtime_key": "svcmesh.report_young_ms"}
    sample = {
        "runtime_key": "svcmesh.report_percent",
        "percent_sampled": {"numerator": _SAMPLED_PERCENT},
        "use_independent_randomness": True,
    }
    is_young = {"duration_filter": {"comparison": {"op": "LE", "value": limit}}}
    return _all(_of_type(log_type), _any(is_young, {"runtime_filter": sample}))


def _of_type(log_type: str) -> Json:
    return {"log_type_filter": {"types": [log_type]}}


def _all(*filters: Json) -> Json:
    return {"and_filter": {"filters": [*filters]}}


def _any(*filters: Json) -> Json:
    return {"or_filter": {"filters": [*filters]}}


def _log(kind: str, token: str) -> Json:
    agent: Json = {"envoy_grpc": {"cluster_name": "local_agent"}}
    if token:
        agent["initial_metadata"] = [{"key": "x-consul-token", "value": token}]
    config = {
        "@type": f"{TYPE}envoy.extensions.access_loggers.grpc.v3.{kind}GrpcAccessLogConfig",
        "common_config": {
            "log_name": "mesh",
            "grpc_service": agent,
            "buffer_flush_interval": "0.2s",
            "transport_api_version": "V3",
        },
    }
    return {"name": "seen", "typed_config": config}
