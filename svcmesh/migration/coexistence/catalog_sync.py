"""Keeps what this agent has in Consul's catalog: at once after each change, and compared anew.

Consul's leader removes a node that it takes for gone, and somebody may remove it by hand. So
everything is compared every minute, and when Consul's servers are found again.
"""

import asyncio
import json
import logging
from collections.abc import Callable
from random import Random
from typing import Any, Final

import orjson
from msgspec import Struct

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
    Own,
    Registrations,
    Write,
)
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.servers import ConsulServers
from svcmesh.net.http.encoding import json_bytes, marked
from svcmesh.net.rpc.token_context import ANONYMOUS
from svcmesh.services.active import ActiveServices
from svcmesh.services.checks.alias import OtherNodes
from svcmesh.services.definitions.checks import Alias, Maintenance, Ttl
from svcmesh.services.definitions.services import ServiceDefinition

logger = logging.getLogger("agent.consul")

COMPARE_S: Final = 60.0
RETRY_S: Final = 2.0
WRITES_MAX: Final = 8
"""Under way at once."""
PLACE_S: Final = 15.0
"""Between two words of where this node is in the network, as Consul's agents say it."""
PLACES_PER_S: Final = 64
"""Of all agents together: in a large cluster each says it less often."""

FOUND_LETTERS: Final = 100
"""Shown of an answer that is not Consul's."""

_NOT_RUN: Final = (Alias, Maintenance, Ttl)
"""Checks whose state is known without a run."""


class NotWrittenError(SvcmeshError):
    """Consul's servers do not take it; the text says why."""


class Agent(Struct, frozen=True):
    """What is asked of the agent."""

    node_name: str
    datacenter: str
    running: ActiveServices
    view: CatalogView
    others: OtherNodes
    """By our own catalog."""
    node: Callable[[], Json]
    service: Callable[[ServiceDefinition], Json]
    check: Callable[[CheckRecord], Json]
    place: Callable[[], Json]
    """As Consul's API shows them."""
    agent_token: Callable[[], str]
    default_token: Callable[[], str]
    """Of what was registered without one."""
    members: Callable[[], int]
    expect_nobody: Callable[[], None]
    """Tell the catalog that there is no other agent of ours to learn from."""


class CatalogSyncer:
    """Does it, while `run` runs and Consul's store counts."""

    def __init__(
        self, agent: Agent, servers: ConsulServers, counting: ActiveStoreTracker, rng: Random
    ) -> None:
        """`rng` spreads agents over time."""
        self._agent, self._servers, self._counting, self._rng = agent, servers, counting, rng
        self._loop = asyncio.get_running_loop()
        self._registrations = Registrations(agent.node_name, agent.datacenter)
        self._changed = asyncio.Event()
        counting.listen(self._changed.set)
        self._compare_at = 0.0
        self._is_behind = False
        """Whether it was said that nothing can be written."""
        self.failures: dict[str, str] = {}
        """What Consul's catalog lacks though this agent has it, and why."""
        self._noted: set[str] = set()
        """Of those, what was seen since all was compared last."""

    def compare_soon(self) -> None:
        """Consul's servers were away, and may have forgotten us."""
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
                if self._counting.now is ActiveStore.CONSUL:
                    pause_s = await self._write_all()
                else:
                    self._compare_at = 0.0
                await is_set_within(self._changed, pause_s)
            finally:
                agent.view.cancel_watch(watch)

    async def _write_all(self) -> float:
        """Write what differs; how long to wait for a change."""
        try:
            if self._loop.time() >= self._compare_at:
                await self._compare()
            writes = [*self._registrations.writes(self._own())]
            if writes and NODE in writes[0].says:
                await self._write(writes.pop(0))
            turns = asyncio.Semaphore(WRITES_MAX)

            async def write(one: Write) -> None:
                async with turns:
                    await self._write(one)

            outcomes = list[BaseException | None]()
            # Consul refuses a check before it has its service.
            for kind in "ServiceID", "CheckID":
                of_kind = (write(one) for one in writes if next(iter(one.says))[0] == kind)
                outcomes += await asyncio.gather(*of_kind, return_exceptions=True)
            for failure in filter(None, outcomes):
                raise failure
            for name in self.failures.keys() - self._noted:
                del self.failures[name]
        except SvcmeshError as error:
            if not self._is_behind:
                self._is_behind = True
                logger.warning("Consul's catalog does not have what this agent has: %s", error)
            return RETRY_S
        if self._is_behind:
            self._is_behind = False
            logger.info("Consul's catalog has again what this agent has")
        return max(0.0, self._compare_at - self._loop.time())

    async def _compare(self) -> None:
        name = path_segment(self._agent.node_name)
        # Before they are asked: whoever wants it anew meanwhile knows of something later.
        self._compare_at = self._loop.time() + COMPARE_S * self._rng.uniform(0.75, 1.0)
        node: Any = None
        try:
            node = await self._ask("GET", f"/v1/catalog/node/{name}")
            checks = await self._ask("GET", f"/v1/health/node/{name}")
            self._registrations.take(node, checks or [])
        except (AttributeError, LookupError, TypeError) as error:
            self._compare_at = 0.0
            found = json.dumps(node)[:FOUND_LETTERS]
            raise SvcmeshError(
                f"what answers at consul.servers is not Consul: of this node it says {found}"
            ) from error
        except SvcmeshError:
            self._compare_at = 0.0
            raise
        self._noted.clear()

    async def _write(self, write: Write) -> None:
        try:
            await self._ask("PUT", write.path, write.body, write.token)
        except NotWrittenError as error:
            # The others can be written all the same; this again when all is compared.
            for key in write.says:
                self._note_failure(key, str(error))
        else:
            for key in write.says:
                self.failures.pop(_words(key), None)
        self._registrations.note(write)

    def _note_failure(self, key: Key, why: str) -> None:
        name = _words(key)
        self._noted.add(name)
        if name not in self.failures:
            logger.warning("%s is not as it should be in Consul's catalog: %s", name, why)
        self.failures[name] = f"is not as it should be in Consul's catalog: {why}"

    async def _ask(self, method: str, path: str, body: Json | None = None, token: str = "") -> Any:  # noqa: ANN401 -- JSON
        """Ask Consul's servers.

        Raises:
            NotWrittenError: They refuse.
            SvcmeshError: They cannot be asked, or do not know now.
        """
        # Never without one: Consul's server would take its own.
        headers = {"X-Consul-Token": token or self._agent.agent_token() or ANONYMOUS}
        content = b"" if body is None else json.dumps(body).encode()
        question = ConsulRequest(method, path, headers, content, is_harmless=True)
        response = await self._servers.ask(question)
        text = response.body.decode("utf-8", "replace").strip()
        if response.status != 200:
            is_refusal = response.status < 500 or "Permission denied" in text
            error = NotWrittenError if is_refusal and method != "GET" else SvcmeshError
            raise error(f"{path}: {response.status} {text[:200]}")
        try:
            return json.loads(response.body or b"null")
        except ValueError as error:
            raise SvcmeshError(f"{path}: the answer is no JSON") from error

    def _own(self) -> Own:
        agent, running = self._agent, self._agent.running
        default = agent.default_token() or ANONYMOUS
        services = {
            marked(service_id): Entry(_as_seen(agent.service(one)), one.token or default)
            for service_id, one in running.services.items()
        }
        row, checks = agent.view.node(agent.node_name), dict[str, Entry]()
        published = {} if row is None else row.checks
        for check_id in running.table:
            state = running.table[check_id]
            definition = state.definition
            of_service = services.get(marked(definition.service_id))
            token = definition.token or (default if of_service is None else of_service.token)
            if is_maintenance(check_id) and of_service is None:
                token = agent.agent_token()
            # What is published changes less often than what a check says.
            shown = published.get(check_id)
            record = running.check_record(check_id) if shown is None else shown.record
            has_run = state.checked_at is not None or isinstance(definition.source, _NOT_RUN)
            alike = checks.get(marked(check_id))
            # Where two have one name for Consul, it has to know of the one that fails.
            if alike is None or alike.value["Status"] != HealthStatus.CRITICAL:
                value = _as_seen(agent.check(record))
                checks[marked(check_id)] = Entry(value, token, is_known=has_run)
        return Own(_as_seen(agent.node()), services, checks)

    # -- where this node is -----------------------------------------------------------------------

    async def tell_place(self) -> None:
        """Say where this node is in the network, or `near` has no order, until cancelled."""
        agent = self._agent
        while True:
            pause_s = max(PLACE_S, agent.members() / PLACES_PER_S)
            await asyncio.sleep(pause_s * self._rng.uniform(0.9, 1.1))
            if self._counting.now is not ActiveStore.CONSUL:
                continue
            body = {"Node": agent.node_name, "Segment": "", "Coord": agent.place()}
            try:
                await self._ask("PUT", "/v1/coordinate/update", body)
            except SvcmeshError as error:
                logger.debug("Consul is not told where this node is: %s", error)


def _as_seen(shown: Json) -> Json:
    """As Consul's servers will show it: with a mark for each byte that is no UTF-8.

    Compared with that, anything else would be written and removed again and again.
    """
    seen: Json = orjson.loads(json_bytes(shown))
    return seen


def _words(key: Key) -> str:
    kind, name = key
    return {"Node": "the node", "ServiceID": f"service {name}"}.get(kind, f"check {name}")
