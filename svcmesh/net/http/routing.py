"""From a path and a method to a handler, by the rules of the Go server that Consul is built on.

A route is a whole path, or a prefix that ends in a slash; the rest of the path is then the
handler's argument, slashes included. Paths are cleaned by redirect, methods checked, OPTIONS
answered.
"""

import posixpath
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, NoReturn, TypeVar
from urllib.parse import quote, unquote, unquote_plus

from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.threads import imported
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.limits import BODY_BYTES_MAX
from svcmesh.net.http.messages import Answer, ApiError, Request

PARAMETERS_MAX: Final = 256

_ORIGIN: Final = re.compile(r"https?://[^/?]*", re.IGNORECASE)
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


Parts = TypeVar("Parts")
"""What handlers work with; nothing is known of it here."""


class RequestContext(Struct, Generic[Parts], eq=False):
    """One request on its way to a handler."""

    parts: Parts
    request: Request
    route: "Route[Parts]"
    rest: str
    """What follows the prefix of the route, decoded."""
    params: Mapping[str, list[str]]
    origin: str | None = None
    """The node of the agent of another data center that was asked; None: we were."""
    asker: Any = None
    """Who asks, as whoever stands before the handlers knows them."""

    def param(self, name: str) -> str | None:
        """The first value of a query parameter; empty when it has none, None when not given."""
        values = self.params.get(name)
        return values[0] if values else None


Handler = Callable[[RequestContext[Parts]], Answer | Awaitable[Answer]]


class Route(Struct, Generic[Parts], frozen=True):
    """Who answers one method of a path."""

    handler: Handler[Parts]
    plain_handler: Handler[Parts]
    """The same for an ordinary request without parameters."""
    path: str
    metric: str
    """What its requests are measured as, by Consul's names: `http.GET.v1.health.service._`."""
    body_max: Callable[[Parts], int]
    """Bytes that a request may have in its body."""
    argument: str = ""
    """What has to follow the path, if it is a prefix and something has to."""


class NotAddedError(SvcmeshError):
    """The routes of this path are yet to be added, which `add` does."""

    def __init__(self, add: Callable[[], Awaitable[None]]) -> None:
        super().__init__()
        self.add = add


class Router(Generic[Parts]):
    """Routes by path. Filled at the start, but for those that are seldom asked for."""

    def __init__(self) -> None:
        self._exact: dict[str, dict[str, Route[Parts]]] = {}
        self._prefixes: dict[str, dict[str, Route[Parts]]] = {}
        self._refusals: dict[str, Callable[[str, str], ApiError]] = {}
        """By prefix: what to say to methods without a route, given the rest of the path."""
        self._later: dict[tuple[str, ...], tuple[str, Callable[[], object]]] = {}
        """By how paths begin: the module of such routes, and who adds them."""

    def add(
        self,
        method: str,
        path: str,
        handler: Handler[Parts],
        *,
        plain: Handler[Parts] | None = None,
        body_max: Callable[[Parts], int] = lambda _: BODY_BYTES_MAX,
        argument: str = "",
    ) -> None:
        """Route one method of a path; one that ends in a slash is a prefix.

        `plain` is for ordinary requests without parameters, if they can have a shorter way.
        """
        table = self._prefixes if path.endswith("/") else self._exact
        metric = ".".join(["http", method, *path.removeprefix("/").split("/")])
        metric += "_" if path.endswith("/") else ""
        routes = table.setdefault(path, {})
        assert method not in routes, f"{method} {path} has a handler already"
        routes[method] = Route(handler, plain or handler, path, metric, body_max, argument)

    def refuse_others(self, prefix: str, refusal: Callable[[str, str], ApiError]) -> None:
        """Have methods refused that a prefix has no route for, by method and rest of the path."""
        self._refusals[prefix] = refusal

    def add_later(
        self, beginnings: tuple[str, ...], module: str, add: Callable[[], object]
    ) -> None:
        """Have `add` add routes when a path is asked for that begins so, and has none yet.

        It needs a module, which is imported beside the event loop.
        """
        self._later[beginnings] = module, add

    def add_all(self) -> None:
        """Add now what was to be added later."""
        while self._later:
            self._later.popitem()[1][1]()

    async def _add(self, beginnings: tuple[str, ...]) -> None:
        if beginnings in self._later:
            with suppress(ImportError):  # `add` meets it too, and says what that means.
                await imported(self._later[beginnings][0])
        # Somebody else may have been first.
        if beginnings in self._later:
            self._later[beginnings][1]()
            del self._later[beginnings]

    async def find(self, method: str, path: str, query: str = "") -> tuple[Route[Parts], str]:
        """`resolve`, with whatever is to be added first.

        Raises:
            ApiError: As that.
        """
        try:
            return self.resolve(method, path, query)
        except NotAddedError as error:
            await error.add()
            return self.resolve(method, path, query)

    def resolve(self, method: str, path: str, query: str = "") -> tuple[Route[Parts], str]:
        """The route of a decoded path, and the rest of the path behind its prefix.

        Raises:
            ApiError: There is none: 301, 404 or 405, or 200 for OPTIONS. Its argument misses: 400.
            NotAddedError: It is not known yet.
        """
        if path == "/":
            raise moved("/ui/", query)
        if (routes := self._exact.get(path)) is not None:
            return routes.get(method) or _refused(routes, method), ""
        if path + "/" in self._prefixes:
            raise moved(path + "/", query)
        end = path.rfind("/")
        while end >= 0:
            prefix = path[: end + 1]
            if (routes := self._prefixes.get(prefix)) is not None:
                rest = path[end + 1 :]
                if method not in routes and prefix in self._refusals:
                    raise self._refusals[prefix](method, rest)
                route = routes.get(method) or _refused(routes, method)
                if route.argument and not rest:
                    raise ApiError(400, f"Missing {route.argument}")
                return route, rest
            end = path.rfind("/", 0, end)
        for beginnings in self._later:
            if path.startswith(beginnings):
                raise NotAddedError(partial(self._add, beginnings))
        raise ApiError(404, "")


def moved(path: str, query: str = "", *, is_escaped: bool = False) -> ApiError:
    """Send the client to another path, given decoded or not, with the query that it came with."""
    # Not for an agent's start: it brings the names of all characters.
    import html

    safe = "/:@!$&'()*+,;=~" + ("%" if is_escaped else "")
    location = quote(path, safe=safe) + ("?" + query if query else "")
    link = f'<a href="{html.escape(location)}">Moved Permanently</a>.\n\n'
    headers = {**BASE_HEADERS, "Content-Type": "text/html; charset=utf-8", "Location": location}
    return ApiError(301, link, headers)


def split_target(target: str) -> tuple[str, str, dict[str, list[str]]]:
    """The decoded path of a request target, its query, and the parameters in the query.

    Bytes that are no UTF-8 are halves of surrogate pairs, as in Python's names of files.

    Raises:
        ApiError: A broken escape (400), or a path that has a cleaner
            form (301).
    """
    if not target.startswith("/"):
        # The absolute form, which clients of a proxy send.
        target = _ORIGIN.sub("", target, count=1) or "/"
    path, _, query = target.partition("?")
    decoded = path
    if "%" in path:
        if _BAD_ESCAPE.search(path):
            raise ApiError(400, "400 Bad Request")
        # Differs from Consul, which refuses what cannot be printed: an id with an invisible
        # character that came by pasting could never be removed.
        decoded = unquote(path, errors="surrogateescape")
    # Not what is decoded, unlike in Go: an escaped slash is a part of some id or key, and whatever
    # id was registered can be removed.
    if "//" in path or "/." in path:
        cleaned = posixpath.normpath(path).replace("//", "/")
        cleaned += "/" if path.endswith("/") and cleaned != "/" else ""
        if cleaned != path:
            raise moved(cleaned, query, is_escaped="%" in path)
    if not query:
        return decoded, "", {}
    if "%" in query and _BAD_ESCAPE.search(query):
        raise ApiError(500, "invalid URL escape")  # a client's mistake, but so says Consul
    # A semicolon separates too, as it did when Consul's server was written.
    parts = query.replace(";", "&").split("&")
    if len(parts) > PARAMETERS_MAX:
        raise ApiError(400, f"More than {PARAMETERS_MAX} query parameters", bound="parameters")
    params: dict[str, list[str]] = {}
    for part in filter(None, parts):
        name, _, value = part.partition("=")
        if "%" in part or "+" in part:
            name, value = (unquote_plus(one, errors="surrogateescape") for one in (name, value))
        params.setdefault(name, []).append(value)
    return decoded, query, params


def _refused(routes: Mapping[str, Route[Parts]], method: str) -> NoReturn:
    allow = {**BASE_HEADERS, "Allow": ",".join(["OPTIONS", *routes])}
    if method == "OPTIONS":
        raise ApiError(200, "", allow)
    raise ApiError(405, f"method {method} not allowed", allow)
