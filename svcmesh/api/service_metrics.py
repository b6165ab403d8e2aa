"""`/v1/agent/metrics/services`: each service's health, for Prometheus. Not in Consul.

The text is written here, because `prometheus_client` cannot pause between samples, and a large
catalog has tens of thousands.
"""

from collections.abc import Generator, Mapping
from typing import Final

from svcmesh.acl.authorizer import Resource
from svcmesh.api.common.authorization import filtered_header, result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.explanations import uses_consul_catalog
from svcmesh.api.common.permissions import list_of
from svcmesh.api.common.readiness import require_no_doubt
from svcmesh.api.components import Call
from svcmesh.diagnostics.service_health import ServiceHealth, service_health
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import maybe_compress_async

_HEADERS: Final = {**BASE_HEADERS, "Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
_INSTANCES: Final = "consul_service_instances"
_AVAILABLE: Final = "consul_service_available"
_OUTAGE: Final = "consul_service_outage"
_WITHDRAWN: Final = "consul_service_withdrawn"


def add_routes(endpoints: Endpoints) -> None:
    path, permission = "/v1/agent/metrics/services", list_of(Resource.SERVICE)
    endpoints.add("GET", path, service_metrics, permission, DcForwarding.LOCAL)


async def service_metrics(call: Call) -> Response:
    """Return the metrics of the readable services, or an error if the catalog may be incomplete."""
    components = call.components
    _require_whole_catalog(call)
    unanswered = await components.findings.unanswered()
    services = await service_health(
        components.view, components.changes, components.router, unanswered, result_filter_of(call)
    )
    _require_whole_catalog(call)
    body, headers = await maybe_compress_async(call, await run_sliced(exposition(services)))
    return Response(body, {**_HEADERS, **headers, **filtered_header(call)})


def _require_whole_catalog(call: Call) -> None:
    if uses_consul_catalog(call):
        raise ApiError(500, "In coexistence mode, only the Consul servers have the whole catalog")
    require_no_doubt(call)
    if call.components.readiness.is_isolated:
        raise ApiError(500, "This agent cannot reach its peers, so its catalog may be incomplete")


def exposition(services: Mapping[str, ServiceHealth]) -> Generator[None, None, bytes]:
    """Render the metrics in the Prometheus text format."""
    instances = [_heading(_INSTANCES, "Registered instances of the service, by status.")]
    available = [_heading(_AVAILABLE, "1 if the name has an answer after its routing policy.")]
    outages = [_heading(_OUTAGE, "1 if the name's instances have failed.")]
    withdrawn = [_heading(_WITHDRAWN, "1 if the name was withdrawn, but is still looked up.")]
    for service, health in services.items():
        label = f'service="{_escape(service)}"'
        instances.append(
            f'{_INSTANCES}{{{label},status="passing"}} {health.passing}\n'
            f'{_INSTANCES}{{{label},status="warning"}} {health.warning}\n'
            f'{_INSTANCES}{{{label},status="critical"}} {health.critical}\n'
            f'{_INSTANCES}{{{label},status="maintenance"}} {health.maintenance}\n'
        )
        for name in dict.fromkeys((*health.answers, *health.outages, *health.withdrawn)):
            labels = f'{{{label},name="{_escape(name)}"}}'
            if name in health.answers:
                available.append(f"{_AVAILABLE}{labels} {health.answers[name]:d}\n")
            outages.append(f"{_OUTAGE}{labels} {name in health.outages:d}\n")
            withdrawn.append(f"{_WITHDRAWN}{labels} {name in health.withdrawn:d}\n")
        yield
    return "".join(instances + available + outages + withdrawn).encode(errors="replace")


def _heading(metric: str, description: str) -> str:
    return f"# HELP {metric} {description}\n# TYPE {metric} gauge\n"


def _escape(value: str) -> str:
    return value.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
