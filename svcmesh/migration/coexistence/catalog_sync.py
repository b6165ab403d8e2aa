"""Anti-entropy between this agent's services and checks and the Consul catalog.

Local changes are written immediately. The Consul leader or an operator can also remove the node, so
a full comparison runs about once a minute and whenever a Consul server reappears.
"""

import asyncio
import json
import logging
from collections.abc import Callable
from random import Random
from typing import Any, Final

import orjson
from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.records import CheckRecord, HealthStatus, is_maintenance
from svcmesh.catalog.view.topics import node_checks_topic, node_topic
from svcmesh.catalog.view.view import CatalogView
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.loop.events import is_set_within
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.migration.coexistence.registrations import (
    NODE,
    Entry,
    Json,
    Key,
    LocalState,
    Registrations,
    Write,
)
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.servers import ConsulServers
from svcmesh.net.http.encoding import json_bytes, replace_surrogates
from svcmesh.net.rpc.token_context import ANONYMOUS
from svcmesh.services.active import ActiveServices
from svcmesh.services.checks.alias import OtherNodes
from svcmesh.services.checks.maintenance import retained_for
from svcmesh.services.checks.tags import with_checked_tags
from svcmesh.services.definitions.checks import Alias, Maintenance, Ttl
from svcmesh.services.definitions.services import ServiceDefinition

logger = logging.getLogger("agent.consul")

COMPARE_S: Final = 60.0
RETRY_S: Final = 2.0
WRITES_MAX: Final = 8
"""Maximum number of concurrent catalog writes."""
COORDINATE_INTERVAL_S: Final = 15.0
"""Minimum interval between network coordinate updates, as in Consul agents."""
COORDINATES_PER_S: Final = 64
"""Target rate of coordinate updates for the whole cluster; it lengthens the interval."""

EXCERPT_CHARS: Final = 100
"""How much of an unexpected response is quoted in the error message."""

_NOT_RUN: Final = (Alias, Maintenance, Ttl)
"""Check types whose status is known without running them."""


class WriteRejectedError(SvcmeshError):
    """A Consul server rejected a catalog write. The message includes its response."""


class Agent(Struct, frozen=True):
    """The agent state and callbacks that coexistence mode needs."""

    node_name: str
    datacenter: str
    running: ActiveServices
    view: CatalogView
    changes: ChangeLog
    others: OtherNodes
    """Other nodes, according to the svcmesh catalog."""
    node: Callable[[], Json]
    service: Callable[[ServiceDefinition], Json]
    check: Callable[[CheckRecord], Json]
    place: Callable[[], Json]
    """Returns this node's network coordinate.

    Like `node`, `service` and `check`, it returns JSON in the format of Consul's API.
    """
    agent_token: Callable[[], str]
    default_token: Callable[[], str]
    """The token for services and checks that were registered without one."""
    config_file_token: Callable[[], str]
    """Replaces `default_token` for services and checks in configuration files."""
    members: Callable[[], int]
    expect_no_peers: Callable[[], None]
    """Notifies the catalog that there is no other svcmesh agent to sync from."""


class CatalogSyncer:
    """Syncs the local node, services and checks to the Consul catalog while Consul is active."""

    def __init__(
        self, agent: Agent, servers: ConsulServers, active_store: ActiveStoreTracker, rng: Random
    ) -> None:
        """Create the syncer. `rng` adds jitter, so that agents do not all sync at once."""
        self._agent, self._servers, self._active_store, self._rng = (
            agent,
            servers,
            active_store,
            rng,
        )
        self._loop = asyncio.get_running_loop()
        self._registrations = Registrations(agent.node_name, agent.datacenter)
        self._changed = asyncio.Event()
        active_store.listen(self._changed.set)
        self._compare_at = 0.0
        self._is_behind = False
        """Whether a sync failure has been logged and the sync has not recovered since."""
        self.failures: dict[str, str] = {}
        """Error messages for the entries that Consul rejected, keyed by entry description."""
        self._recent_failures: set[str] = set()
        """The keys of `failures` that have failed since the last full comparison."""

    def compare_soon(self) -> None:
        """Request a full comparison now, because the Consul servers may have lost this node."""
        self._compare_at = 0.0
        self._changed.set()

    async def run(self) -> None:
        """Keep the catalog up to date until cancelled."""
        agent = self._agent
        topics = (node_topic(agent.node_name), node_checks_topic(agent.node_name))
        while True:
            self._changed.clear()
            watch = agent.view.watch(topics, self._changed.set)
            try:
                pause_s = COMPARE_S
                if self._active_store.current is ActiveStore.CONSUL:
                    pause_s = await self._write_all()
                else:
                    self._compare_at = 0.0
                await is_set_within(self._changed, pause_s)
            finally:
                agent.view.cancel_watch(watch)

    async def _write_all(self) -> float:
        """Write all differences to the Consul catalog. Return the seconds until the next sync."""
        try:
            if self._loop.time() >= self._compare_at:
                await self._compare()
            writes = [*self._registrations.writes(self._local_state())]
            if writes and NODE in writes[0].effects:
                await self._write(writes.pop(0))
            slots = asyncio.Semaphore(WRITES_MAX)

            async def write(change: Write) -> None:
                async with slots:
                    await self._write(change)

            outcomes = list[BaseException | None]()
            # Services go first, because Consul rejects a check whose service is missing.
            for kind in "ServiceID", "CheckID":
                of_kind = (
                    write(change) for change in writes if next(iter(change.effects))[0] == kind
                )
                outcomes += await asyncio.gather(*of_kind, return_exceptions=True)
            for failure in filter(None, outcomes):
                raise failure
            for name in self.failures.keys() - self._recent_failures:
                del self.failures[name]
        except SvcmeshError as error:
            if not self._is_behind:
                self._is_behind = True
                logger.warning("cannot sync services and checks to the Consul catalog: %s", error)
            return RETRY_S
        if self._is_behind:
            self._is_behind = False
            logger.info("local services and checks are back in sync with the Consul catalog")
        return max(0.0, self._compare_at - self._loop.time())

    async def _compare(self) -> None:
        name = path_segment(self._agent.node_name)
        # Set before the requests, so that a concurrent `compare_soon` is not overwritten.
        self._compare_at = self._loop.time() + COMPARE_S * self._rng.uniform(0.75, 1.0)
        node: Any = None
        try:
            node = await self._request("GET", f"/v1/catalog/node/{name}")
            checks = await self._request("GET", f"/v1/health/node/{name}")
            self._registrations.load(node, checks or [])
        except (AttributeError, LookupError, TypeError) as error:
            self._compare_at = 0.0
            found = json.dumps(node)[:EXCERPT_CHARS]
            raise SvcmeshError(
                "an address in consul.servers is not a Consul server: "
                f"its catalog entry for this node is {found}"
            ) from error
        except SvcmeshError:
            self._compare_at = 0.0
            raise
        self._recent_failures.clear()

    async def _write(self, write: Write) -> None:
        try:
            await self._request("PUT", write.path, write.body, write.token)
        except WriteRejectedError as error:
            # Continue with the other writes. This one is retried after the next full comparison.
            for key in write.effects:
                self._record_failure(key, str(error))
        else:
            for key in write.effects:
                self.failures.pop(_describe(key), None)
        self._registrations.record(write)

    def _record_failure(self, key: Key, reason: str) -> None:
        name = _describe(key)
        self._recent_failures.add(name)
        if name not in self.failures:
            logger.warning("%s could not be synced to the Consul catalog: %s", name, reason)
        self.failures[name] = f"could not be synced to the Consul catalog: {reason}"

    async def _request(
        self, method: str, path: str, body: Json | None = None, token: str = ""
    ) -> Any:  # noqa: ANN401 -- JSON
        """Send a request to the Consul servers and return the decoded JSON response.

        Raises:
            WriteRejectedError: Consul rejected a write.
            SvcmeshError: No server is reachable, or the request failed for another reason.
        """
        # Always send a token. Otherwise the Consul server would use its own default token.
        headers = {"X-Consul-Token": token or self._agent.agent_token() or ANONYMOUS}
        content = b"" if body is None else json.dumps(body).encode()
        request = ConsulRequest(method, path, headers, content, is_idempotent=True)
        response = await self._servers.send(request)
        text = response.body.decode("utf-8", "replace").strip()
        if response.status != 200:
            is_rejection = response.status < 500 or "Permission denied" in text
            error = WriteRejectedError if is_rejection and method != "GET" else SvcmeshError
            raise error(f"{path}: {response.status} {text[:200]}")
        try:
            return json.loads(response.body or b"null")
        except ValueError as error:
            raise SvcmeshError(f"{path}: Consul's response is not valid JSON") from error

    def _with_checked_tags(self, service: ServiceDefinition) -> ServiceDefinition:
        if not (checks := self._agent.running.tag_checks(service)):
            return service
        # With a tag override, Consul's catalog would keep the tags of the first registration.
        record = replace(with_checked_tags(service.record, checks), enable_tag_override=False)
        return replace(service, record=record)

    def _local_state(self) -> LocalState:
        agent, running = self._agent, self._agent.running
        default = agent.default_token() or ANONYMOUS
        configured = agent.config_file_token() or default
        services = {
            replace_surrogates(service_id): Entry(
                _as_stored(agent.service(self._with_checked_tags(service))),
                service.token
                or (configured if service_id in running.configured_services else default),
            )
            for service_id, service in running.services.items()
        }
        row, checks = agent.view.node(agent.node_name), dict[str, Entry]()
        published = {} if row is None else row.checks
        for check_id in running.table:
            state = running.table[check_id]
            definition = state.definition
            if retained_for(definition):
                continue  # Consul rejects a check whose service is missing.
            of_service = services.get(replace_surrogates(definition.service_id))
            fallback = configured if check_id in running.configured_checks else default
            token = definition.token or (fallback if of_service is None else of_service.token)
            if is_maintenance(check_id) and of_service is None:
                token = agent.agent_token()
            # Prefer the published record, which changes less often than the check's output.
            published_check = published.get(check_id)
            record = (
                running.check_record(check_id)
                if published_check is None
                else published_check.record
            )
            has_run = state.checked_at is not None or isinstance(definition.source, _NOT_RUN)
            duplicate = checks.get(replace_surrogates(check_id))
            # If two IDs are identical after UTF-8 replacement, the critical check takes precedence.
            if duplicate is None or duplicate.value["Status"] != HealthStatus.CRITICAL:
                value = _as_stored(agent.check(record))
                checks[replace_surrogates(check_id)] = Entry(value, token, is_known=has_run)
        return LocalState(_as_stored(agent.node()), services, checks)

    # -- network coordinate -----------------------------------------------------------------------

    async def send_coordinates(self) -> None:
        """Send this node's network coordinate to Consul periodically, for sorting by `near`."""
        agent = self._agent
        while True:
            pause_s = max(COORDINATE_INTERVAL_S, agent.members() / COORDINATES_PER_S)
            await asyncio.sleep(pause_s * self._rng.uniform(0.9, 1.1))
            if self._active_store.current is not ActiveStore.CONSUL:
                continue
            body = {"Node": agent.node_name, "Segment": "", "Coord": agent.place()}
            try:
                await self._request("PUT", "/v1/coordinate/update", body)
            except SvcmeshError as error:
                logger.debug("cannot send this node's network coordinate to Consul: %s", error)


def _as_stored(value: Json) -> Json:
    """Return `value` as Consul will store it, with invalid UTF-8 bytes replaced.

    Without this, the comparison would never match and the entry would be rewritten indefinitely.
    """
    stored: Json = orjson.loads(json_bytes(value))
    return stored


def _describe(key: Key) -> str:
    kind, name = key
    return {"Node": "the node", "ServiceID": f"service {name}"}.get(kind, f"check {name}")
