"""From a request to its answer: one that is kept, or else what its route's handler gives.

A request that fails by our fault is logged and answered with 500. No cross-origin header is sent
of our own accord: a web page of another origin cannot read answers, nor write (`guard.py`).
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

ENDED: Final = (*AT_ONCE, Exception)
"""What a handler may have come to at once."""


class Meter(Protocol):
    """Takes down what is measured."""

    def count(self, name: str, labels: tuple[tuple[str, str], ...] = ()) -> None:
        """Something has happened."""

    def sample(self, name: str, value: float) -> None:
        """A value was measured; durations are in milliseconds."""


Elsewhere = Callable[[Request, str, Mapping[str, list[str]], Handle], Awaitable[Answer] | None]
"""Who answers a request in our place, by its path and parameters; None: it is ours. If it is ours
after all, `Handle` has it answered here."""


class Dispatcher(Generic[Parts]):
    """Answers requests by a router's routes."""

    def __init__(
        self,
        parts: Parts,
        router: Router[Parts],
        guard: RequestGuard,
        meter: Meter,
        elsewhere: Elsewhere | None = None,
    ) -> None:
        self._parts, self._router, self._guard, self._meter = parts, router, guard, meter
        self._elsewhere = elsewhere

    @property
    def handle(self) -> Handle:
        """Gives the answer to a request, or who will have it. Nothing is raised."""
        elsewhere = self._elsewhere
        return self._answer if elsewhere is None else partial(self._answer_elsewhere, elsewhere)

    def _answer_elsewhere(
        self, elsewhere: Elsewhere, request: Request
    ) -> Answer | Awaitable[Answer]:
        finish = partial(self._finish, request, None, perf_counter())
        try:
            path, _, params = split_target(request.target)
            self._guard.check_request(request.method, path, request.remote, request.headers)
            answer = elsewhere(request, path, params, self._answer)
        except Exception as error:
            return finish(error)
        return self._answer(request) if answer is None else _finished(answer, finish)

    def _answer(self, request: Request) -> Answer | Awaitable[Answer]:
        began_at = perf_counter()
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
            return self._answer_then(request, error.add)
        except Exception as error:
            answer = error
        if isinstance(answer, ENDED):
            return self._finish(request, route, began_at, answer)
        finish = partial(self._finish, request, route, began_at)
        return answer.then(finish) if isinstance(answer, Pending) else _finished(answer, finish)

    async def _answer_then(self, request: Request, add: Callable[[], Awaitable[None]]) -> Answer:
        """Answer by a route that is added first."""
        began_at = perf_counter()
        try:
            await add()
        except Exception as error:
            return self._finish(request, None, began_at, error)
        return await awaited(self._answer(request))

    def _finish(
        self,
        request: Request,
        route: Route[Parts] | None,
        began_at: float,
        outcome: Answer | Exception,
    ) -> Answer:
        """Take down how a request has ended; its answer."""
        answer = self._failure(request, outcome) if isinstance(outcome, Exception) else outcome
        if route is not None:
            self._meter.sample(route.metric, (perf_counter() - began_at) * 1000)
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
            # The last line of defence: one bad request must not take the API down.
            target = for_log(request.target)
            logger.error("request failed: %s %s", request.method, target, exc_info=error)
            response = Response(b"Internal error", TEXT_HEADERS, 500)
        if response.status >= ERROR_STATUS_MIN:
            self._meter.count("http.errors", (("status", str(response.status)),))
        return response


async def _finished(
    answering: Awaitable[Answer], finish: Callable[[Answer | Exception], Answer]
) -> Answer:
    try:
        answer = await answering
    except Exception as error:
        return finish(error)
    return finish(answer)
