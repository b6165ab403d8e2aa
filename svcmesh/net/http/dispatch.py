"""Dispatches HTTP requests to their route handlers, and converts errors to responses.

An unexpected exception is logged and results in status 500. No CORS headers are sent by default, so
a web page from another origin can neither read responses nor write (`guard.py`).
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from time import perf_counter
from typing import Final, Generic, Protocol

from svcmesh.errors import SvcmeshError
from svcmesh.net.http.encoding import TEXT_HEADERS, error_response
from svcmesh.net.http.guard import RequestGuard
from svcmesh.net.http.messages import (
    AT_ONCE,
    Answer,
    Handle,
    Pending,
    Request,
    Response,
    awaited,
    for_log,
)
from svcmesh.net.http.routing import (
    NotAddedError,
    Parts,
    RequestContext,
    Route,
    Router,
    split_target,
)

logger = logging.getLogger("http")

ERROR_STATUS_MIN: Final = 400

IMMEDIATE_OUTCOMES: Final = (*AT_ONCE, Exception)
"""The types of handler outcomes that do not need to be awaited."""


class Meter(Protocol):
    """A sink for request metrics."""

    def count(self, name: str, labels: tuple[tuple[str, str], ...] = ()) -> None:
        """Increment a counter."""

    def sample(self, name: str, value: float) -> None:
        """Record a sample. Durations are in milliseconds."""


ForwardHook = Callable[[Request, str, Mapping[str, list[str]], Handle], Awaitable[Answer] | None]
"""A hook that may forward a request, given its path and query parameters.

It returns None to have the request handled locally. It can also fall back to local handling later,
by calling the handler that it is passed.
"""


class Dispatcher(Generic[Parts]):
    """Checks each HTTP request against the guard, runs its route's handler and records metrics."""

    def __init__(
        self,
        parts: Parts,
        router: Router[Parts],
        guard: RequestGuard,
        meter: Meter,
        forward: ForwardHook | None = None,
    ) -> None:
        self._parts, self._router, self._guard, self._meter = parts, router, guard, meter
        self._forward = forward

    @property
    def handle(self) -> Handle:
        """The request handler to pass to `HttpServer`. It returns errors as responses."""
        forward = self._forward
        return self._dispatch if forward is None else partial(self._forward_or_dispatch, forward)

    def _forward_or_dispatch(
        self, forward: ForwardHook, request: Request
    ) -> Answer | Awaitable[Answer]:
        finish = partial(self._finish, request, None, perf_counter())
        try:
            path, _, params = split_target(request.target)
            self._guard.check_request(request.method, path, request.remote, request.headers)
            answer = forward(request, path, params, self._dispatch)
        except Exception as error:
            return finish(error)
        return self._dispatch(request) if answer is None else _await_and_finish(answer, finish)

    def _dispatch(self, request: Request) -> Answer | Awaitable[Answer]:
        started_at = perf_counter()
        route: Route[Parts] | None = None
        method = request.method
        answer: Answer | Awaitable[Answer] | Exception
        try:
            path, query, params = split_target(request.target)
            found, rest = self._router.resolve(method, path, query)
            self._guard.check_request(method, path, request.remote, request.headers)
            route = found
            if method != "GET":
                request.body_bytes_max = route.body_max(self._parts)
            handler = route.handler if params or not request.is_ordinary else route.plain_handler
            answer = handler(RequestContext(self._parts, request, route, rest, params))
        except NotAddedError as error:
            return self._load_and_dispatch(request, error.add)
        except Exception as error:
            answer = error
        if isinstance(answer, IMMEDIATE_OUTCOMES):
            return self._finish(request, route, started_at, answer)
        finish = partial(self._finish, request, route, started_at)
        return (
            answer.then(finish)
            if isinstance(answer, Pending)
            else _await_and_finish(answer, finish)
        )

    async def _load_and_dispatch(
        self, request: Request, add: Callable[[], Awaitable[None]]
    ) -> Answer:
        """Load lazily registered routes, then dispatch the request again."""
        started_at = perf_counter()
        try:
            await add()
        except Exception as error:
            return self._finish(request, None, started_at, error)
        return await awaited(self._dispatch(request))

    def _finish(
        self,
        request: Request,
        route: Route[Parts] | None,
        started_at: float,
        outcome: Answer | Exception,
    ) -> Answer:
        """Record a request's duration, log it, and return its response."""
        answer = self._failure(request, outcome) if isinstance(outcome, Exception) else outcome
        if route is not None:
            self._meter.sample(route.metric, (perf_counter() - started_at) * 1000)
        if logger.isEnabledFor(logging.DEBUG):
            status = answer.status if isinstance(answer, Response) else 200
            line = "%s %s from=%s status=%d"
            target = for_log(request.target)
            logger.debug(line, request.method, target, request.remote, status)
        return answer

    def _failure(self, request: Request, error: Exception) -> Response:
        if isinstance(error, SvcmeshError) and error.http_status:
            response = error_response(error)
            if bound := error.bound or getattr(error.__cause__, "bound", ""):
                self._meter.count("http.refused", (("reason", bound),))
        else:
            # Last line of defense: one bad request must not take the API down.
            target = for_log(request.target)
            logger.error("request failed: %s %s", request.method, target, exc_info=error)
            response = Response(b"Internal error", TEXT_HEADERS, 500)
        if response.status >= ERROR_STATUS_MIN:
            self._meter.count("http.errors", (("status", str(response.status)),))
        return response


async def _await_and_finish(
    pending: Awaitable[Answer], finish: Callable[[Answer | Exception], Answer]
) -> Answer:
    try:
        answer = await pending
    except Exception as error:
        return finish(error)
    return finish(answer)
