"""`/v1/agent/monitor`: streams the agent's log."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from http import HTTPStatus

from svcmesh.acl.deferred_authorizer import decided
from svcmesh.api.common.authorization import reauthorize
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import flag
from svcmesh.api.common.permissions import AGENT_READ
from svcmesh.api.components import Call
from svcmesh.errors import SvcmeshError
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.messages import ApiError, Stream
from svcmesh.telemetry.log_streams import LogStream


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/agent/monitor", monitor, AGENT_READ, DcForwarding.LOCAL)


async def monitor(call: Call) -> Stream:
    """Stream log lines until the client disconnects, falls too far behind or loses its access."""
    level, as_json = call.param("loglevel") or "INFO", flag(call, "logjson")
    try:
        lines = call.components.logs.open(level, as_json=as_json, on_overflow=call.request.abort)
    except KeyError:
        raise ApiError(400, f"Bad request: Unknown log level: {level}") from None
    headers = {**BASE_HEADERS, "Content-Type": "text/plain; charset=utf-8"}
    return Stream(_chunks(call, lines), headers, is_endless=True)


async def _chunks(call: Call, stream: LogStream) -> AsyncGenerator[bytes]:
    try:
        while True:
            text = "\n".join(await stream.lines()) + "\n"
            if await _is_denied(call):
                return
            yield text.encode("utf-8", "replace")
    finally:
        stream.close()


async def _is_denied(call: Call) -> bool:
    """Authorize the request again.

    Other errors do not count, because the log is needed most while no server can resolve a token.
    """
    check: Callable[[], Awaitable[None] | None] = partial(reauthorize, call)
    try:
        # Without `decided`, coexistence mode would deny a permission that is no longer cached.
        await decided(check)
    except SvcmeshError as error:
        return error.http_status == HTTPStatus.FORBIDDEN
    return False
