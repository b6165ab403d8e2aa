"""Notices when a test that has a throwaway agent reaches the developer's own agent instead.

A module-level `Client()` reads the environment before any fixture has changed it. Its requests are
only reported, not refused, because a test suite can also use both agents on purpose.
"""

import os
import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from unittest.mock import patch

from svcmesh.client.transport import Transport, _Request, _Response
from svcmesh.net.api_connection import AccessError, PrefixedEnvironment, resolve_address
from svcmesh.testing.agent import DevAgent

_INITIAL_ENVIRONMENT: Final = dict(os.environ)
"""The environment before the hooks and fixtures of the test suite have changed it."""

_PERIODIC_PATHS: Final = {
    "PUT": ("/v1/session/renew/", "/v1/agent/check/update/"),
    "GET": ("/v1/agent/service/", "/v1/coordinate/nodes"),
}
"""The path prefixes that open locks, registrations and pickers request in the background."""


@contextmanager
def warn_of_stray_requests() -> Iterator[None]:
    """Issue a `RuntimeWarning` after the block if a client has used the developer's agent in it.

    Only clients that were given no address count, and only requests that have succeeded.
    """
    developer_url, send = _developer_url(), Transport._request_once
    strays: list[str] = []

    async def record(self: Transport, request: _Request, headers: Mapping[str, str]) -> _Response:
        response = await send(self, request, headers)
        is_stray = self.access.is_address_implicit and self.access.base_url == developer_url
        if is_stray and not _is_background(request):
            strays.append(f"{request.method} {developer_url}{request.path}")
        return response

    with patch.object(Transport, "_request_once", record):
        yield
    if strays:
        warnings.warn(
            f"a client that was created before the fixture svcmesh_agent sent {strays[0]} to "
            "another agent: create the client in the test, or pass it that agent's address",
            RuntimeWarning,
            stacklevel=1,
        )


def _developer_url() -> str | None:
    """Return the URL of the initial environment's agent, or None if that is a throwaway one too."""
    try:
        address = resolve_address(None, PrefixedEnvironment(_INITIAL_ENVIRONMENT))
    except AccessError:
        return None
    # A pytest-xdist worker inherits the variables of an agent that the test suite has started.
    throwaway = DevAgent(http_port=address.port, dns_port=0, log_path=Path())
    return None if throwaway.env.items() <= _INITIAL_ENVIRONMENT.items() else address.base_url


def _is_background(request: _Request) -> bool:
    """Return whether the request can come from another fixture, which outlasts the test."""
    periodic_paths = _PERIODIC_PATHS.get(request.method, ())
    return request.is_blocking_query or request.path.startswith(periodic_paths)
