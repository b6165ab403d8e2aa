"""`/v1/agent/monitor`: streams the agent's log."""

from collections.abc import AsyncGenerator

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import flag
from svcmesh.api.common.permissions import AGENT_READ
from svcmesh.api.components import Call
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.messages import ApiError, Stream
from svcmesh.telemetry.log_streams import LogStream


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/agent/monitor", monitor, AGENT_READ, DcForwarding.LOCAL)


async def monitor(call: Call) -> Stream:
    """Stream log lines until the client disconnects or falls too far behind."""
    level, as_json = call.param("loglevel") or "INFO", flag(call, "logjson")
    try:
        lines = call.components.logs.open(level, as_json=as_json, on_overflow=call.request.abort)
    except KeyError:
        raise ApiError(400, f"Bad request: Unknown log level: {level}") from None
    headers = {**BASE_HEADERS, "Content-Type": "text/plain; charset=utf-8"}
    return Stream(_chunks(lines), headers, is_endless=True)


async def _chunks(stream: LogStream) -> AsyncGenerator[bytes]:
    try:
        while True:
            text = "\n".join(await stream.lines()) + "\n"
            yield text.encode("utf-8", "replace")
    finally:
        stream.close()
