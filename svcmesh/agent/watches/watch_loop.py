"""Runs one watch: sends blocking queries to the agent's HTTP API and invokes the handler.

`watches.py` imports this module only if watches are configured.
"""

import asyncio
import json
import logging
import os
import re
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from random import Random
from typing import Final

from svcmesh import USER_AGENT
from svcmesh.catalog.records import HealthStatus
from svcmesh.client.errors import ClientClosedError, ClientError
from svcmesh.client.transport import JsonResponse, Transport
from svcmesh.client.watches import BlockingQuery, WatchConfig
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.loop.backoff import retry_delays_s
from svcmesh.lib.loop.children import UnwatchedChildError, managed_child, read_tail, send_input
from svcmesh.lib.loop.sandbox import with_sandbox_hint
from svcmesh.lib.loop.tasks import BackgroundTasks, uninterrupted
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.lib.redaction import redact_quoted_paths, redact_text, redact_url
from svcmesh.net.acl_filtering import AclFiltering
from svcmesh.net.addresses import reachable_host
from svcmesh.net.api_connection import ApiConnection, TlsFiles, parse_address
from svcmesh.net.http.listeners import UnixAddress
from svcmesh.services.definitions.watches import (
    HttpHandler,
    Json,
    ScriptHandler,
    WatchDefinition,
    events_after,
)
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.probes.kind import ProbeContext

logger = logging.getLogger("agent.watch")

OUTPUT_BYTES_MAX: Final = 4096
"""Maximum amount of a handler's output to log."""
GRACE_S: Final = 2.0
"""How long a handler command may take to exit when the agent stops."""
REQUEST_TIMEOUT_S: Final = 30.0
"""Timeout of a request, not counting the time that it blocks."""
EVENTS_MAX: Final = 256
"""Undelivered events kept for a handler that is unavailable. The oldest are dropped first."""
_DECODER: Final = json.JSONDecoder()
_NEXT: Final = re.compile(r"[^\s,]")
"""Finds the start of the next value in a JSON list, or the closing bracket."""
_text: Final = json.JSONEncoder(separators=(",", ":")).encode

ReportFailure = Callable[..., None]
"""Called with a watch's current error, or with "" or no argument to clear it."""


async def run_watch(
    watch: WatchDefinition,
    config: AgentConfig,
    handlers: BackgroundTasks,
    report_failure: ReportFailure,
) -> None:
    """Run a watch until cancelled, invoking its handler for each new result.

    Handler invocations run as tasks in `handlers`, so they survive the cancellation. If the HTTP
    API is disabled, report that through `report_failure` and return immediately.
    """
    access = local_api_connection(config)
    if access is None:
        logger.error("type=%s: watch needs the HTTP API, which is disabled", watch.type)
        report_failure("needs the HTTP API, which is disabled")
        return
    transport = Transport(access, decode_json)
    try:
        await _watch_loop(watch, transport, handlers, report_failure)
    finally:
        await transport.close()


def local_api_connection(config: AgentConfig) -> ApiConnection | None:
    """Return the connection settings for this agent's own HTTP API, or None if it is disabled."""
    # Prefer TCP, because a Unix socket may be owned by another user.
    listeners = sorted(
        http_listeners(config), key=lambda listener: isinstance(listener, UnixAddress)
    )
    if not listeners:
        return None
    if isinstance(first := listeners[0], UnixAddress):
        return parse_address(str(first))
    host = reachable_host(first.host)
    files = config.tls.https
    return ApiConnection(
        scheme="https" if first.is_tls else "http",
        host=host,
        port=first.port,
        netloc=join_host_port(host, first.port),
        # The peer is this agent, so the name in the certificate is irrelevant.
        tls=TlsFiles(client_cert=files.cert_file, client_key=files.key_file, is_verified=False),
    )


async def _watch_loop(
    watch: WatchDefinition,
    transport: Transport,
    handlers: BackgroundTasks,
    report_failure: ReportFailure,
) -> None:
    request = watch.request
    query = BlockingQuery(
        transport,
        request.path,
        request.query,
        lambda answer: (answer.value, _acl_warning(watch, answer)),
        WatchConfig(),
        call_timeout_s=REQUEST_TIMEOUT_S,
        rng=Random(),
    )
    last, before, last_warning = b"", 0, ""
    undelivered: list[Json] = []
    failure, retry_at, delays_s = "", None, retry_delays_s()
    while True:
        try:
            # While a retry is waiting, a newer result is still delivered immediately.
            async with asyncio.timeout_at(retry_at):
                (result, warning), index = await query.ask()
        except ClientClosedError:
            return
        except ClientError as error:
            logger.error("type=%s: %s", watch.type, error)
            report_failure(str(error))
            continue
        except TimeoutError:
            pass
        else:
            report_failure(failure)
            if warning and warning != last_warning:
                logger.warning("type=%s: %s is empty: %s", watch.type, request.path, warning)
            last_warning = warning
            if request.is_event:
                result = events_after(result, before)
            before = index
            if request.is_event and (result or not last):
                result = undelivered = [*undelivered, *(result or ())][-EVENTS_MAX:]
            body = await encode_result(result, request.shape)
            is_new = bool(result) if request.is_event else body != last
            if last and not is_new:
                continue
            last = body
        failure, is_delivered = await uninterrupted(
            handlers.spawn(_invoke_handler(watch, last, before))
        )
        report_failure(failure)
        if is_delivered:
            undelivered, retry_at, delays_s = [], None, retry_delays_s()
        else:
            retry_at = asyncio.get_running_loop().time() + next(delays_s)


def _acl_warning(watch: WatchDefinition, response: JsonResponse) -> str:
    """Return a warning if ACLs may be the reason for an empty response, and otherwise ""."""
    if response.value:
        return ""
    # The transport does not see a token in the query. With one, the agent reports any filtering.
    needs_proof = "token" in dict(watch.request.query) or watch.request.is_often_empty
    if needs_proof and response.filtering is not AclFiltering.REPORTED:
        return ""
    return response.filtering.explain("read access to everything it watches")


async def decode_json(content: bytes) -> Json:
    """Decode JSON. Lists are decoded incrementally, so that large ones do not block the loop."""
    text = content.decode()
    return await collect(_elements(text)) if text.startswith("[") else json.loads(text)


def _elements(text: str) -> Iterator[Json]:
    at = 1
    while found := _NEXT.search(text, at):
        if found[0] == "]":
            return
        value, at = _DECODER.raw_decode(text, found.start())
        yield value
    raise ValueError("unterminated JSON list")


async def encode_result(result: Json, shape: Callable[[Json], Json]) -> bytes:
    """Encode a watch result as JSON for the handler, after converting it with `shape`.

    A list is encoded item by item, so that a large one does not block the event loop.
    """
    if isinstance(result, list) and len(result) > 1:
        each = await collect(_text(shape([item]))[1:-1] for item in result)
        return f"[{','.join(each)}]\n".encode()
    return f"{_text(result and shape(result))}\n".encode()


class _ExitStatusError(ValueError):
    """A handler program ran and exited with a nonzero status."""


async def _invoke_handler(watch: WatchDefinition, body: bytes, index: int) -> tuple[str, bool]:
    """Run a watch's handler with the result `body`, and return (error, is delivered).

    The error is empty on success. A result that is not delivered must be retried.

    After a failure, only an event counts as delivered, and only if the handler program was
    started. Unlike applying the current state, acting on an event (a deployment, say) is not safe
    to repeat.
    """
    try:
        match watch.handler:
            case ScriptHandler(args):
                await _run(args, body, index)
            case HttpHandler() as handler:
                await _request(handler, body, index)
    except (OSError, ValueError) as error:
        reason = redact_text(str(error))
        if isinstance(watch.handler, ScriptHandler):
            reason = with_sandbox_hint(reason)
        logger.error("type=%s: handler failed: %s", watch.type, reason)
        has_run = isinstance(error, _ExitStatusError | UnwatchedChildError)
        return f"handler failed: {reason}", has_run and watch.request.is_event
    return "", True


async def _run(args: Sequence[str], body: bytes, index: int) -> None:
    output = bytearray()
    async with managed_child(
        args,
        grace_s=GRACE_S,
        stdin=PIPE,
        stdout=PIPE,
        stderr=STDOUT,
        env={**os.environ, "CONSUL_INDEX": str(index)},
    ) as child:
        await asyncio.gather(
            send_input(child, body), read_tail(child.stdout, output, OUTPUT_BYTES_MAX)
        )
        await child.wait()
    if child.returncode:
        text = output.decode(errors="replace").rstrip()
        raise _ExitStatusError(f"{args[0]}: exit status {child.returncode}: {text}")
    # The output may repeat the result, which only the watch's token may read.
    logger.debug("%s: succeeded", args[0])


async def _request(handler: HttpHandler, body: bytes, index: int) -> None:
    """Send `body` to a webhook.

    Raises:
        ValueError: The request failed. The message has neither the URL's path nor the response's
            body, which may repeat the path.
    """
    header = {
        "User-Agent": (USER_AGENT,),
        "Content-Type": ("application/json",),
        "X-Consul-Index": (str(index),),
        **dict(handler.header),
    }
    probe = HttpProbe(
        handler.url,
        handler.method,
        tuple(header.items()),
        body.decode(),
        tls_skip_verify=handler.tls_skip_verify,
    )
    request = f'{handler.method.capitalize()} "{redact_url(handler.url)}"'
    try:
        with closing(Dialer()) as dialer:
            async with asyncio.timeout(handler.timeout_s):
                context = ProbeContext(dialer, OUTPUT_BYTES_MAX, handler.timeout_s, bytearray())
                result = await probe.probe(context)
    except ProbeError as error:
        failure = str(error)
    except TimeoutError:
        failure = f"{request}: timed out"
    else:
        if result.status is HealthStatus.PASSING:
            return
        status = result.output.partition(" Output: ")[0].rpartition(": ")[2]
        failure = f"{request}: {status}"
    raise ValueError(redact_quoted_paths(failure))
