"""The port for Eureka's clients: its routes, and whose token may do what.

Both spellings of the tree are served, Spring's `/eureka/apps` and Netflix' `/eureka/v2/apps`, each
with and without a slash at the end: a redirect would lose the body of a registration. A token is
the password of the address that clients are given, `http://any:TOKEN@agent:8761/eureka/`.
"""

import asyncio
import base64
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final

import orjson

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, RequiredAccess, Resource
from svcmesh.acl.resolver import AclResolver, ResolvedToken, UnknownTokenError
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.view.view import CatalogView
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import guard_settings, unix_socket_settings
from svcmesh.config.network import UNIX
from svcmesh.integrations.eureka.codec import read_json_untrusted, read_xml_untrusted, xml_bytes
from svcmesh.integrations.eureka.instances import (
    UNKNOWN,
    Identity,
    read_instance_untrusted,
    status_word,
    whole_number,
)
from svcmesh.integrations.eureka.registry import InstanceRegistry, Registered
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.net.http.dispatch import Dispatcher, Meter
from svcmesh.net.http.encoding import BASE_HEADERS, COMPRESS_BYTES_MIN, compress
from svcmesh.net.http.guard import RequestGuard, names_of_host
from svcmesh.net.http.limits import ConnectionBounds
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.http.messages import ApiError, Response, described
from svcmesh.net.http.routing import RequestContext, Router
from svcmesh.net.http.server import HttpServer
from svcmesh.net.http.singleflight import SingleFlight
from svcmesh.services.local import LocalState

logger = logging.getLogger("agent.eureka")

TREES: Final = ("/eureka", "/eureka/v2")
READY_S: Final = 5.0
"""How long who reads waits for an agent that has just started. Java's clients wait for 8 s."""
KEPT_S: Final = 0.5
"""Everything is read at most once in this time, however many ask and however much changes."""
SIGHTS_MAX: Final = 8
"""Kinds of clients, by what they may see, for whom that is kept: each takes 2 kB an instance."""
JSON: Final = "application/json"
XML: Final = "application/xml"

Json = dict[str, Any]
ServerCall = RequestContext["EurekaServer"]


class EurekaServer:
    """Serves Eureka's clients, from `start` to `close`."""

    def __init__(
        self,
        config: AgentConfig,
        view: CatalogView,
        local: LocalState,
        judge: AclResolver | None,
        meter: Meter,
        readiness: Readiness,
        bounds: ConnectionBounds,
    ) -> None:
        """`judge` knows who may do what; None: there is no access control."""
        self._registry = InstanceRegistry(view, local)
        self._view, self._judge, self._readiness = view, judge, readiness
        self._bodies = SingleFlight[tuple[bytes, dict[str, str]]]()
        self._read: dict[object, tuple[int, float, asyncio.Task[Registered]]] = {}
        """The last reading by what its clients may see: index of the catalog, time and result."""
        guard = RequestGuard(guard_settings(config), hosts=names_of_host())
        self._server = HttpServer(
            Dispatcher(self, self._routes(), guard, meter).handle,
            lambda _: None,
            bounds=bounds,
            headers=guard.headers,
            unix_sockets=unix_socket_settings(config),
        )
        self.failures: dict[str, str] = {}
        """None: where its port is taken, the agent does not start."""
        self._addresses = [
            TcpAddress(host, config.ports.eureka)
            for host in config.http_addrs
            if not host.startswith(UNIX)
        ]

    async def start(self) -> None:
        """Listen.

        Raises:
            OSError: An address cannot be bound.
        """
        await self._server.start(self._addresses)
        for address in self._addresses:
            logger.info("Started Eureka server: address=%s", address)

    async def close(self) -> None:
        """Stop listening; what is registered stays."""
        await self._server.close()
        await self._registry.close()

    def reconfigure(self, config: AgentConfig) -> None:
        """None of its settings can change while the agent runs."""

    def _routes(self) -> Router["EurekaServer"]:
        router = Router["EurekaServer"]()
        for tree in TREES:
            router.add("GET", f"{tree}/apps", self._get)
            router.add("GET", f"{tree}/apps/", self._get)
            router.add("POST", f"{tree}/apps/", self._register)
            router.add("PUT", f"{tree}/apps/", self._update)
            router.add("DELETE", f"{tree}/apps/", self._delete)
            router.add("GET", f"{tree}/instances/", self._get_instance)
            router.add("GET", f"{tree}/vips/", self._get_by_vip)
            router.add("GET", f"{tree}/svips/", self._get_by_vip)
            router.add("POST", f"{tree}/peerreplication/batch/", _refuse_replication)
        return router

    # -- reading ----------------------------------------------------------------------------

    async def _get(self, call: ServerCall) -> Response:
        """Everything, what has changed, an application or an instance."""
        app, _, instance_id = call.rest.partition("/")
        found = await self._registered(call)
        if not app or call.rest == "delta":
            shown = found.changes if app else found.instances.values()
            return await self._answer(call, found, "applications", lambda: _all(shown, found))
        identity = app.upper(), instance_id
        if instance_id:
            return await self._one(call, found, identity)
        instances = [one for (name, _), one in found.instances.items() if name == app.upper()]
        if not instances:
            await self._note_hidden(call, app)
            raise ApiError(404, "")
        value = {"name": app.upper(), "instance": instances}
        return await self._answer(call, found, "application", lambda: value)

    async def _get_instance(self, call: ServerCall) -> Response:
        found = await self._registered(call)
        identity = next((one for one in found.instances if one[1] == call.rest), ("", ""))
        return await self._one(call, found, identity)

    async def _one(self, call: ServerCall, found: Registered, identity: Identity) -> Response:
        instance = found.instances.get(identity)
        if instance is None:
            raise ApiError(404, "")
        return await self._answer(call, found, "instance", lambda: instance)

    async def _get_by_vip(self, call: ServerCall) -> Response:
        key = "secureVipAddress" if "/svips/" in call.route.path else "vipAddress"
        found = await self._registered(call)
        shown = [
            one for one in found.instances.values() if call.rest in one.get(key, "").split(",")
        ]
        if not shown:
            raise ApiError(404, "")
        return await self._answer(call, found, "applications", lambda: _all(shown, found))

    async def _registered(self, call: ServerCall) -> Registered:
        """What the client may see, as it was at most `KEPT_S` ago."""
        rights = (await self._bearer(call)).rights
        if not await self._readiness.wait(READY_S):
            # An empty list would take away from clients what they know.
            raise ApiError(503, "The agent does not know the whole catalog yet")
        sight = rights.readable(Resource.SERVICE), rights.readable(Resource.NODE)
        now, index = asyncio.get_running_loop().time(), self._view.index
        known = self._read.get(sight)
        if known is None or (known[0] != index and now - known[1] >= KEPT_S):
            if len(self._read) >= SIGHTS_MAX:
                self._read.clear()
            reading = asyncio.ensure_future(in_turns(self._registry.read(rights)))
            known = self._read[sight] = index, now, reading
        return await asyncio.shield(known[2])

    async def _answer(
        self, call: ServerCall, found: Registered, name: str, value: Callable[[], Json]
    ) -> Response:
        """Write an answer as the client wants it, once for all who want the same."""
        is_json = "json" in call.request.headers.get("accept", "")
        is_packed = call.request.takes_gzip

        async def make() -> tuple[bytes, dict[str, str]]:
            if is_json:
                body = orjson.dumps({name: value()})
            else:
                # It takes its time, in which others have their turn.
                body = await asyncio.to_thread(xml_bytes, name, value())
            headers = {**BASE_HEADERS, "Content-Type": JSON if is_json else XML}
            if not is_packed or len(body) < COMPRESS_BYTES_MIN:
                return body, headers
            packed = await asyncio.to_thread(compress, body)
            return packed, {**headers, "Content-Encoding": "gzip"}

        question = f"{call.route.path}{call.rest} {is_json}", is_packed
        return Response(*await self._bodies.get(question, found, make))

    # -- writing ----------------------------------------------------------------------------

    async def _register(self, call: ServerCall) -> Response:
        app = call.rest.strip("/").upper()
        body = await call.request.read()
        read = read_xml_untrusted if body.lstrip()[:1] == b"<" else read_json_untrusted
        value = read(body)
        said = value.get("instance") if isinstance(value, dict) else None
        instance = read_instance_untrusted(app, said, now_ms=time.time_ns() // 1_000_000)
        await self._check_write(call, app)
        # A write is finished even when the client hangs up.
        await asyncio.shield(self._registry.register(app, instance))
        return Response(headers=BASE_HEADERS, status=204)

    async def _update(self, call: ServerCall) -> Response:
        """A heartbeat, or another status or metadata."""
        identity, what = _addressed(call.rest)
        await self._check_write(call, identity[0])
        if not what:
            dirty_ms = whole_number(call.param("lastDirtyTimestamp"))
            return _found(await asyncio.shield(self._registry.renew(identity, dirty_ms)))
        if what == "status":
            value = call.param("value") or ""
            if not value or status_word(value) != value.upper():
                raise ApiError(500, f'value: "{value}" is no status')
            return await self._decide(call, identity, value.upper(), said="")
        said = {key: values[0] for key, values in call.params.items()}
        return _found(await asyncio.shield(self._registry.describe(identity, said)))

    async def _delete(self, call: ServerCall) -> Response:
        """Remove an instance, or what was decided about its status."""
        identity, what = _addressed(call.rest)
        await self._check_write(call, identity[0])
        if what == "status":
            said = status_word(call.param("value") or "")
            return await self._decide(call, identity, UNKNOWN, said=said)
        return _found(await asyncio.shield(self._registry.cancel(identity)))

    async def _decide(
        self, call: ServerCall, identity: Identity, status: str, *, said: str
    ) -> Response:
        dirty_ms = whole_number(call.param("lastDirtyTimestamp"))
        work = self._registry.decide(identity, status, said=said, dirty_ms=dirty_ms)
        return _found(await asyncio.shield(work))

    # -- who may do what --------------------------------------------------------------------

    async def _bearer(self, call: ServerCall) -> ResolvedToken:
        """Who asks.

        Raises:
            ApiError: 403: nobody has the token.
            AclUnavailableError: Nobody can be asked now.
        """
        if self._judge is None:
            return ResolvedToken("", EVERYTHING)
        secret = _password(call.request.headers.get("authorization", ""))
        try:
            return await self._judge.find(secret or self._judge.tokens.default)
        except UnknownTokenError as error:
            refused = f"refused {described(call.request)}"
            self._judge.refusals.note_unknown(call.request.remote, refused, str(error))
            raise

    async def _note_hidden(self, call: ServerCall, app: str) -> None:
        """Leave a trace if an application is not found since the client may not see it."""
        bearer, need = (
            await self._bearer(call),
            RequiredAccess(Resource.SERVICE, AccessLevel.READ, app.lower()),
        )
        if self._judge is not None and not bearer.rights.allows(*need):
            self._judge.hide(bearer, need, described(call.request))

    async def _check_write(self, call: ServerCall, app: str) -> None:
        bearer = await self._bearer(call)
        need = RequiredAccess(Resource.SERVICE, AccessLevel.WRITE, app.lower())
        if self._judge is not None and not bearer.rights.allows(*need):
            raise ApiError(403, self._judge.refuse(bearer, need, described(call.request)))


def _found(is_there: bool) -> Response:
    # Without the instance, a client registers it again.
    return Response(headers=BASE_HEADERS, status=200 if is_there else 404)


def _addressed(rest: str) -> tuple[Identity, str]:
    """Read `APP/ID`, `APP/ID/status` or `APP/ID/metadata`."""
    app, _, instance_id = rest.partition("/")
    for what in ("status", "metadata"):
        if instance_id.endswith(f"/{what}"):
            return (app.upper(), instance_id.removesuffix(f"/{what}")), what
    return (app.upper(), instance_id), ""


def _all(shown: Iterable[Json], found: Registered) -> Json:
    """Instances by application. The count by status is of all of them, whatever is shown."""
    applications: dict[str, list[Json]] = {}
    for one in shown:
        applications.setdefault(one["app"], []).append(one)
    counts = Counter(one["status"] for one in found.instances.values())
    return {
        "versions__delta": str(found.version),
        "apps__hashcode": "".join(f"{status}_{counts[status]}_" for status in sorted(counts)),
        "application": [
            {"name": name, "instance": instances} for name, instances in applications.items()
        ],
    }


def _password(authorization: str) -> str:
    """The password of basic authentication; empty without one."""
    kind, _, encoded = authorization.partition(" ")
    if kind.lower() != "basic":
        return ""
    try:
        return base64.b64decode(encoded).decode().partition(":")[2]
    except ValueError:
        return ""


def _refuse_replication(_: ServerCall) -> Response:
    raise ApiError(501, "Eureka servers cannot be peers of an agent: gossip keeps agents the same")
