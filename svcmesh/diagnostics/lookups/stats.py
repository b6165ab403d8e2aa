"""Runs an agent's lookup statistics: records them every second, saves them and reports them."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf
from random import Random
from typing import TYPE_CHECKING, Final

from svcmesh.acl.authorizer import Authorizer
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.history.departures import Departure
from svcmesh.catalog.readiness import Readiness
from svcmesh.config import AgentConfig
from svcmesh.diagnostics.lookups.demand import find_asked_names
from svcmesh.diagnostics.lookups.messages import (
    ASKED_NAMES_MAX,
    AskedName,
    FailingClient,
    ListAskedNames,
    ListFailingClients,
)
from svcmesh.diagnostics.lookups.names import LookupNames
from svcmesh.diagnostics.lookups.recorder import LookupRecorder
from svcmesh.diagnostics.lookups.reporter import LookupReporter
from svcmesh.diagnostics.lookups.table import Snapshot
from svcmesh.errors import DecodeError, StorageError, SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc import Address, Rpc, RpcMethods, RpcPool, call_any
from svcmesh.queries.execution import QueryEngine
from svcmesh.routing.absence import best_known

if TYPE_CHECKING:
    from svcmesh.diagnostics.lookups.serving import LookupServer

logger = logging.getLogger("agent.lookups")

FILE: Final = "lookups"
RECORD_S: Final = 1.0
WAITING_S: Final = 10.0
"""The interval at which open blocking queries are examined."""
SAVE_S: Final = 60.0
CLOCK_STEP_S: Final = 60.0
"""If the wall clock jumps by this much, the rows' times are moved with it."""
LAST_REPORT_S: Final = 0.5
"""How long shutdown waits for the servers to accept new rows."""
FAILING_TIMEOUT_S: Final = 1.0
SERVERS_TRIED: Final = 2
ID_BITS: Final = 31


class LookupStats:
    """The lookup statistics of one agent. The DNS, HTTP and xDS servers feed `counts`."""

    def __init__(
        self,
        config: Callable[[], AgentConfig],
        engine: QueryEngine,
        log: ChangeLog,
        readiness: Readiness,
        disk: GroupCommitter,
        calls: RpcPool,
        *,
        servers: Callable[[], Sequence[Address]],
        act_as_agent: Callable[[], None],
        is_paused: Callable[[], bool],
        dns_authorizer: Callable[[], Authorizer | None],
        rng: Random,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        """Load the rows of earlier runs, and start counting. Blocks on disk I/O.

        Args:
            config: Returns the current configuration.
            engine: Provides the catalog and resolves prepared queries.
            log: Knows which services have existed.
            readiness: Lookups are not interpreted until the catalog is in sync.
            disk: Stores the rows.
            calls: The RPC client.
            servers: Returns the other live servers that accept reports.
            act_as_agent: Makes the current task's RPCs use the agent token.
            is_paused: Returns True while Consul servers hold the catalog. Nothing is recorded then.
            dns_authorizer: Returns the permissions for DNS, or None if they are not known.
            rng: Chooses identifiers, and the server to query.
            wall_clock: Returns Unix time.
        """
        self._config, self._readiness, self._disk, self._calls = config, readiness, disk, calls
        self._servers, self._act_as_agent, self._is_paused = servers, act_as_agent, is_paused
        self._rng, self._wall_clock = rng, wall_clock
        name = self._node_name = config().node_name
        self._recorder = LookupRecorder(
            LookupNames(engine, log, readiness, config().dns_server_config(), dns_authorizer)
        )
        self.counts = self._recorder.counts
        self.open_requests: Callable[[], Iterable[tuple[str, str]]] = tuple
        """Returns the target and client of each open blocking query. The HTTP API provides it."""
        self._engine, self._log = engine, log
        self._asked: dict[tuple[str, str], tuple[float, Departure | None]] = {}
        """The expiry time and the latest departure of each failing name and its service."""
        self._reporter = LookupReporter(
            self._recorder,
            calls,
            servers,
            node_name=name,
            first_number=rng.getrandbits(ID_BITS),
            wall_clock=wall_clock,
        )
        self.server: LookupServer | None = None
        """Answers queries about the whole datacenter. None on a client agent."""
        if config().server:
            # Imported lazily: only servers need it.
            from svcmesh.diagnostics.lookups import serving

            self.server = serving.LookupServer(
                self._recorder, engine, log, self._remembered, node_name=name, wall_clock=wall_clock
            )
        self._tasks = SharedTasks[str, None]()
        self._saved_at = self._examined_at = -inf
        self._clock_offset_s: float | None = None
        self._saved_version = self._load()
        self._apply_setting()

    @property
    def methods(self) -> RpcMethods:
        return {} if self.server is None else self.server.methods

    async def run(self) -> None:
        """Record, save and report the lookups until canceled."""
        clock = asyncio.get_running_loop().time
        while True:
            await next_tick(RECORD_S)
            # Rounded, so that the jitter of the timer cannot delay a report by a whole tick.
            now = round(clock() / RECORD_S) * RECORD_S
            self._follow_clock_step(now)
            self._apply_setting()
            if self._readiness.is_ready:
                await self._record(now)
            # Separate tasks, so that a slow server or disk does not delay the recording.
            if "report" not in self._tasks and self._reporter.is_due(now):
                self._tasks.get_or_start("report", partial(self._report, now))
            # After a crash, an outdated reason on disk would explain a new failure.
            is_urgent = self._recorder.has_dropped_reason or not self.counts.is_enabled
            is_due = (is_urgent or now - self._saved_at >= SAVE_S) and "save" not in self._tasks
            if is_due and self._saved_version != self._recorder.version:
                self._saved_at, self._recorder.has_dropped_reason = now, False
                self._tasks.get_or_start("save", self._save)

    async def close(self) -> None:
        """Save the rows, and try briefly to report the new ones."""
        await cancel_and_wait(self._tasks.values())
        if self.server is not None:
            await self.server.close()
        await run_sliced(self._recorder.record(now_utc=round(self._wall_clock())))
        if self._saved_version != self._recorder.version:
            await self._save()
        if self._reporter.has_news:
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_REPORT_S):
                    await asyncio.create_task(self._report(asyncio.get_running_loop().time()))

    async def failing_clients(self) -> Sequence[FailingClient]:
        """Return the clients of services that are down or deregistered, unfiltered by ACLs.

        The result is empty if no server responds. This sets the current task's ACL token.
        """
        if self.server is not None:
            return await self.server.failing_clients()
        return await self._ask_server(ListFailingClients(self._node_name))

    async def asked_names(self) -> list[AskedName]:
        """Return the failing names that clients still ask for.

        A server that has just started lacks reports. Servers therefore ask each other too, and
        a name is remembered until it expires. This sets the current task's ACL token.
        """
        if self.server is not None:
            own = await self.server.asked_names()
        else:
            rows, now_utc = [*self._recorder.table], round(self._wall_clock())
            own = await run_sliced(find_asked_names(self._engine, self._log, rows, now_utc=now_utc))
        now = asyncio.get_running_loop().time()
        reported = await self._ask_server(ListAskedNames(self._node_name))
        known = {key: entry for key, entry in self._asked.items() if entry[0] > now}
        current: dict[tuple[str, str], Departure | None] = {}
        for one in (*reported, *own):
            key = one.name, one.service
            until_at, remembered = known.get(key, (now, None))
            current[key] = best_known(one.departure, current.get(key))
            known[key] = max(until_at, now + one.left_s), current[key] or remembered
        self._asked = dict(islice(known.items(), ASKED_NAMES_MAX))
        # A denial is not remembered, because only the clients' agents can tell that it has ended.
        denied = {(one.name, one.service) for one in (*reported, *own) if one.is_denied}
        since_utc = {(one.name, one.service): one.failing_since_utc for one in (*own, *reported)}
        return [
            AskedName(*key, round(until_at - now), departure, key in denied, since_utc.get(key, 0))
            for key, (until_at, departure) in sorted(self._asked.items())
        ]

    def _remembered(self, name: AskedName) -> Departure | None:
        until_at, departure = self._asked.get((name.name, name.service), (-inf, None))
        return departure if until_at > asyncio.get_running_loop().time() else None

    async def _ask_server[T](self, request: Rpc[list[T]]) -> list[T]:
        """Return the response of another server, or an empty list if there is none."""
        if self._is_paused():
            return []
        self._act_as_agent()
        servers = self._servers()
        chosen = self._rng.sample(servers, min(len(servers), SERVERS_TRIED))
        try:
            return await call_any(self._calls, chosen, request, timeout_s=FAILING_TIMEOUT_S)
        except SvcmeshError as error:
            logger.debug("failed to fetch failing lookups from a server: %s", error)
            return []

    async def _record(self, now: float) -> None:
        now_utc = round(self._wall_clock())
        await run_sliced(self._recorder.record(now_utc=now_utc))
        if self.counts.is_enabled and now - self._examined_at >= WAITING_S:
            self._examined_at = now
            await run_sliced(self._recorder.record_waiting(self.open_requests(), now_utc=now_utc))

    def _load(self) -> int:
        """Load the saved rows. Return the version of the recorder that matches the file."""
        try:
            if (packed := self._disk.data_dir.load(FILE, bytes)) is None:
                return self._recorder.version
            snapshot = Snapshot.unpack_untrusted(packed)
        except (DecodeError, StorageError) as error:
            logger.warning("ignoring the file %s in the data directory: %s", FILE, error)
            return -1
        snapshot.shift(0, now_utc=round(self._wall_clock()))
        self._recorder.start(snapshot)
        self._reporter.assume_reported(snapshot.table_id)
        return self._recorder.version

    def _apply_setting(self) -> None:
        """Start or stop recording, according to `disable_lookup_stats`."""
        is_wanted = not (self._config().disable_lookup_stats or self._is_paused())
        if is_wanted and not self.counts.is_enabled:
            table_id = self._rng.getrandbits(ID_BITS)
            self._recorder.start(Snapshot(table_id, round(self._wall_clock()), []))
        elif self.counts.is_enabled and not is_wanted:
            self._recorder.stop()

    def _follow_clock_step(self, now: float) -> None:
        """Keep the ages of the rows if the wall clock was set, so that they do not expire early."""
        now_utc = self._wall_clock()
        before_s, self._clock_offset_s = self._clock_offset_s, now_utc - now
        step_s = 0.0 if before_s is None else now_utc - now - before_s
        if abs(step_s) >= CLOCK_STEP_S and self.counts.is_enabled:
            snapshot = self._recorder.snapshot()
            snapshot.shift(round(step_s), now_utc=round(now_utc))
            self._recorder.start(snapshot)

    async def _report(self, now: float) -> None:
        self._act_as_agent()
        await self._reporter.report(now)

    async def _save(self) -> None:
        version = self._recorder.version
        packed = self._recorder.snapshot().pack() if self.counts.is_enabled else None
        try:
            await self._disk.commit({FILE: packed})
        except StorageError as error:
            logger.debug("failed to save the lookup statistics: %s", error)
        else:
            self._saved_version = version
