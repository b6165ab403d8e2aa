"""Joins a gossip pool, either once or with retries in the background.

The configured addresses are tried again whenever required members go missing, because all servers
may have been replaced by new ones at addresses that gossip does not know. This module makes and
paces the attempts, and `join_rules.py` decides what follows from them.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Final

from msgspec import Struct

from gossip.driver.joins import IsEnough, JoinResult
from gossip.errors import StateError
from svcmesh.cluster.common.auto_join import find_addresses, has_ec2_entry
from svcmesh.cluster.common.join_rules import (
    JoinLimit,
    JoinOutcome,
    JoinStep,
    PoolKnowledge,
    may_repeat_join,
    next_step,
    outcome_of,
)
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.shared_address import SharedAddress
from svcmesh.errors import JoinError, JoinUnreachableError
from svcmesh.lib.loop.failure_streak import FailureStreak
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.ticks import next_tick

logger = logging.getLogger("agent.join")

CLUSTER: Final = "the cluster"
CHECK_INTERVAL_S: Final = 5.0
"""The interval between checks for missing members."""
SHARED_BY: Final = 16
"""In larger pools, members retry less often, so that the total rate equals that of this many."""
SEARCH_S: Final = 15.0
"""How long an agent looks for the cluster that it remembers, once it has found another."""
STILL_SEARCHING: Final = "the agent is still looking for the cluster that it belonged to"
"""The reason with which either side refuses a join during that time (`lan/cluster_guard.py`)."""
STILL_PINGING: Final = "has the same node ID, and is being pinged to see whether it still runs"
"""Another reason that ends within seconds (`wan/pool/id_conflicts.py`)."""

Join = Callable[[Sequence[str]], Awaitable[object]]
"""Joins through any of the given addresses, or raises `JoinError`."""


class JoinFailure(Struct, frozen=True):
    """Why joining the configured addresses fails, and since when."""

    why: str
    since_utc: float


class Joiner:
    """Joins a started gossip pool, and rejoins it when required members go missing."""

    def __init__(
        self,
        pool: GossipPool,
        *,
        replays: bool,
        what: str = CLUSTER,
        missing_peers: Callable[[], str],
        knowledge: Callable[[], PoolKnowledge],
    ) -> None:
        """Create the joiner without contacting any member.

        Args:
            pool: The gossip pool to join through.
            replays: Whether automatic joins replay the user events that this agent missed.
            what: The pool's name in log messages.
            missing_peers: Describes the missing members; returns "" if there are none.
            knowledge: Returns what the agent currently knows about its servers and former peers.
        """
        self._pool, self._replays, self.what = pool, replays, what
        self._missing_peers, self._rng = missing_peers, Random()
        self._knowledge = knowledge
        setting = "advertise_addr" if what == CLUSTER else "advertise_addr_wan"
        self.shared_address = SharedAddress(pool, setting)
        self.has_unreached = False
        """Whether a configured address or auto-join entry has failed in the latest attempt."""
        self._tasks = BackgroundTasks()
        self.has_answer = False
        """Whether any join has succeeded."""
        self.failure: JoinFailure | None = None
        """Why the latest attempt of the background join failed, or None."""
        self._is_rejoining = False
        self.on_only_ourselves: Callable[[], object] = lambda: None
        """Called when all configured join addresses belong to this agent."""
        self.on_explicit_join: Callable[[], object] = lambda: None
        """Called before each join that is not from the configuration."""
        self.on_step: Callable[[JoinStep, JoinOutcome], object] = lambda _step, _outcome: None
        """Called after each join from the configuration, and if there are no join addresses."""
        self._outcome = JoinOutcome.NOT_SENT
        """How the latest join from the configuration ended."""
        self._first_ended_at = inf
        """When the first join from the configuration ended."""
        self.is_enough: IsEnough | None = None
        """If set, a join from the configuration stops at the first address that this accepts."""
        self._reaches_itself = False
        self._is_patient = False
        """Whether the next lookup waits for a slow response instead of repeating its request."""
        self._is_configured = False
        """Whether `keep_trying` has been called, so that any further call is for a reload."""
        self._retrying: asyncio.Task[None] | None = None
        self._addresses: Sequence[str] | None = None
        """The configured join addresses, or None until they are known."""
        self._checking: asyncio.Task[None] | None = None
        self._has_dialed = False
        """Whether a join from the configuration has found its addresses."""

    @property
    def has_untried(self) -> bool:
        """Whether the first join from the configuration has yet to try one of its addresses.

        A silent address counts as tried after half a second, long before its connection times out.
        """
        if self._first_ended_at < inf or not self._pool.is_started:
            return False
        return not self._has_dialed or self._pool.gossip.is_dialing

    @property
    def current_failure(self) -> JoinFailure | None:
        """`failure`, unless the members that the attempt looked for have returned meanwhile."""
        return None if self._is_rejoining and not self._missing_peers() else self.failure

    async def close(self) -> None:
        """Stop trying to join."""
        await self._tasks.cancel_all()

    async def join_at_start(self, addresses: Sequence[str], *, has_retry_join: bool) -> None:
        """Make one attempt with the addresses in `start_join` or `start_join_wan`.

        If a lookup in EC2 fails and the agent would exit, make a second, patient attempt.

        Raises:
            JoinError: The attempt failed, and the agent must exit.
        """
        # Read first, because a server without Raft state may bootstrap during a slow attempt.
        knowledge = self._knowledge()
        try:
            await self.join(addresses, is_start=True, has_all_addresses=not has_retry_join)
        except JoinError as error:
            step = next_step(self._outcome, knowledge, JoinLimit.START_JOIN, tried_s=0.0)
            if step is not JoinStep.EXIT:
                self.failure = JoinFailure(str(error), time.time())
                logger.warning("joining %s failed, relying on former peers: %s", self.what, error)
            elif self._is_patient and has_ec2_entry(addresses):
                await self.join(addresses, is_start=True, has_all_addresses=not has_retry_join)
            else:
                raise

    async def join(
        self,
        addresses: Sequence[str],
        *,
        is_start: bool = False,
        seeks_others: bool = False,
        has_all_addresses: bool = True,
    ) -> int:
        """Join the pool through `addresses` and return the number of members contacted.

        Args:
            addresses: The join targets. They may include this agent's own address.
            is_start: True for joins from the configuration. Only these expand auto-join entries,
                because an API client must not be able to run programs, and only these stop early.
            seeks_others: Fail if some address did not respond and this agent is still alone.
            has_all_addresses: False if other configured addresses have yet to be tried.

        Raises:
            JoinError: No member was reached, or the condition of `seeks_others` applies. Unless
                `is_start`, also if the other agent advertises this agent's address.
        """
        discovery_error = ""
        if is_start:
            self.has_unreached, self._addresses = True, addresses
            try:
                addresses, discovery_error = await self._find_addresses(addresses)
            except JoinError:
                self._record_attempt(JoinOutcome.NOT_SENT)
                raise
            self._has_dialed = True
        else:
            self.on_explicit_join()
        count = self._pool.present_count
        present = count()
        result = await self._contact(
            addresses,
            is_start=is_start,
            has_all_addresses=has_all_addresses and not discovery_error,
        )
        errors = result.errors + ((("auto-join", discovery_error),) if discovery_error else ())
        self._reaches_itself = bool(result.contacted)
        if is_start:
            self.has_unreached = bool(errors)
        if not result.contacted or (seeks_others and errors and count() < 2):
            raise JoinUnreachableError(errors)
        if is_start:
            self._tasks.spawn(self.shared_address.check(result.addresses))
        elif conflict := await self.shared_address.check(result.addresses):
            raise JoinError(conflict)
        should_log = not (is_start and self.has_answer and count() == present)
        self.has_answer = True
        if is_start and not errors and count() < 2:
            self.on_only_ourselves()
        if should_log and discovery_error:
            logger.warning("auto-join found only some of the addresses: %s", discovery_error)
        if should_log:
            logger.info("joined %s: contacted=%d", self.what, result.contacted)
        return result.contacted

    async def _find_addresses(self, entries: Sequence[str]) -> tuple[list[str], str]:
        """Expand auto-join entries. While that fails, every second lookup is patient.

        A stalled request needs a quick repetition and a slow one needs time, but both look alike.
        """
        is_patient, self._is_patient = self._is_patient, not self._is_patient
        addresses, error = await find_addresses(entries, is_patient=is_patient)
        if not error:
            self._is_patient = False
        return addresses, error

    async def _contact(
        self, addresses: Sequence[str], *, is_start: bool, has_all_addresses: bool
    ) -> JoinResult:
        """Join through `addresses`, and retry for `SEARCH_S` while the refusal is temporary.

        A join from the configuration is not retried once the pool has the members that it needs.
        """
        replay, until = is_start and self._replays, self.is_enough if is_start else None
        pauses_s = [1.0] * int(SEARCH_S + 1)
        while True:
            result = await self._pool.gossip.join(addresses, replay=replay, until=until)
            if is_start:
                self._record_attempt(outcome_of(result, has_all_addresses=has_all_addresses))
            is_early = any(
                STILL_SEARCHING in reason or STILL_PINGING in reason for _, reason in result.errors
            )
            if not (is_early and pauses_s) or (is_start and self._next_step() is JoinStep.DONE):
                return result
            await asyncio.sleep(pauses_s.pop())

    def _record_attempt(self, outcome: JoinOutcome) -> None:
        """Record how a join from the configuration ended, and pass the next step to `on_step`."""
        self._outcome = outcome
        self._first_ended_at = min(self._first_ended_at, asyncio.get_running_loop().time())
        self.on_step(self._next_step(), outcome)

    def _next_step(self, limit: JoinLimit | None = None) -> JoinStep:
        tried_s = asyncio.get_running_loop().time() - self._first_ended_at
        return next_step(self._outcome, self._knowledge(), limit, tried_s=tried_s)

    def check_addresses(self, end_search: Callable[[], None]) -> None:
        """Contact all configured addresses in the background, during a search for a cluster.

        If each one answers, waiting longer cannot help, so call `end_search` and join again.
        """
        if self._addresses is not None and (self._checking is None or self._checking.done()):
            self._checking = self._tasks.spawn(self._check_addresses(self._addresses, end_search))

    async def _check_addresses(
        self, entries: Sequence[str], end_search: Callable[[], None]
    ) -> None:
        try:
            addresses, discovery_error = await find_addresses(entries)
        except JoinError:
            return  # The search then takes its full time.
        join = partial(self._pool.gossip.join, addresses, replay=self._replays)
        # The agent may begin to leave at any time.
        with suppress(StateError):
            errors = (await join()).errors
            if not discovery_error and all(STILL_SEARCHING in reason for _, reason in errors):
                end_search()
                await join()

    def keep_trying(
        self,
        addresses: Sequence[str],
        *,
        interval_s: float,
        attempts_max: int,
        on_exhausted: Callable[[], None],
    ) -> None:
        """Retry joining `addresses` in the background, replacing any earlier retry loop.

        `on_exhausted` is called after `attempts_max` failed attempts (0 means unlimited), unless
        one of the addresses is this agent's own. Once a join has succeeded, there is no limit for
        rejoining after members go missing, or for retries that a reload has started.
        """
        if self._is_configured and self.has_answer:
            attempts_max = 0
        self._is_configured, self._addresses = True, addresses
        if self._retrying is not None:
            self._retrying.cancel()
            self._retrying = self.failure = None
            self._is_rejoining = False
            self.has_unreached = bool(addresses)
        if addresses:
            work = self._keep_trying(addresses, interval_s, attempts_max, on_exhausted)
            self._retrying = self._tasks.spawn(work)
        else:
            self._record_attempt(JoinOutcome.NOT_SENT)

    async def _keep_trying(
        self,
        addresses: Sequence[str],
        interval_s: float,
        attempts_max: int,
        on_exhausted: Callable[[], None],
    ) -> None:
        has_joined = await retry_join(
            self._join_as_configured,
            addresses,
            what=self.what,
            interval_s=interval_s,
            attempts_max=attempts_max,
        )
        # The first agent of a cluster keeps running, because others may still join it.
        limit = None if has_joined or self._reaches_itself else JoinLimit.RETRY_MAX
        if self._next_step(limit) is JoinStep.EXIT:
            on_exhausted()
            return
        # Record the members present now, to detect later that they are missing.
        self._missing_peers()
        clock = asyncio.get_running_loop().time
        tried_at = clock()
        while True:
            await next_tick(min(CHECK_INTERVAL_S, interval_s))
            reason = self._missing_peers()
            if not self._may_repeat():
                self.failure = None
            elif reason:
                logger.info("rejoining %s because %s", self.what, reason)
                self._is_rejoining = True
                await self._join_again(addresses, interval_s)
                self._is_rejoining = False
            elif clock() - tried_at >= interval_s:
                tried_at = clock()
                await self._repeat(addresses)

    def _may_repeat(self) -> bool:
        if not self.has_answer:
            return True
        servers, _ = self._knowledge()
        return may_repeat_join(servers, has_live_peers=self._pool.present_count() > 1)

    async def _repeat(self, addresses: Sequence[str]) -> None:
        """Repeat the join without logging a warning, unless the next step is `DONE`.

        In a large pool, this is skipped at random, so that only about `SHARED_BY` members retry.
        """
        if self._next_step() is JoinStep.DONE:
            self.failure = None
            return
        if self._rng.random() * self._pool.present_count() > SHARED_BY:
            return
        had_succeeded = self._outcome is JoinOutcome.JOINED
        try:
            await self.join(addresses, is_start=True)
        except JoinError as error:
            logger.debug("joining %s failed: %s", self.what, error)
        else:
            self.failure = None
        if had_succeeded:
            # A failed join is repeated without a time limit, so a repetition must not count as one.
            self._outcome, self.has_unreached = JoinOutcome.JOINED, False

    async def _join_again(self, addresses: Sequence[str], interval_s: float) -> None:
        """Rejoin until no required member is missing. Large pools stagger their attempts."""
        pauses_s = first_pauses_s(interval_s)
        last_error = ""
        while True:
            share = max(1.0, self._pool.present_count() / SHARED_BY)
            if share > 1.0:
                await asyncio.sleep(share * pauses_s[0] * self._rng.random())
            if not (self._missing_peers() and self._may_repeat()):
                self.failure = None
                return
            try:
                await self._join_as_configured(addresses)
            except JoinError as error:
                if str(error) != last_error:
                    last_error = str(error)
                    logger.warning("joining %s failed, retrying: %s", self.what, last_error)
            await asyncio.sleep(pauses_s.pop(0) if len(pauses_s) > 1 else interval_s)

    async def _join_as_configured(self, addresses: Sequence[str]) -> None:
        try:
            await self.join(addresses, is_start=True, seeks_others=True)
        except JoinError as error:
            since_utc = time.time() if self.failure is None else self.failure.since_utc
            self.failure = JoinFailure(str(error), since_utc)
            raise
        self.failure = None


async def retry_join(
    join: Join,
    addresses: Sequence[str],
    *,
    what: str = CLUSTER,
    interval_s: float,
    attempts_max: int,
) -> bool:
    """Call `join` until it succeeds. Return False if it fails `attempts_max` times.

    0 means unlimited attempts. The extra attempts during the first interval (`first_pauses_s`) do
    not count toward the limit.
    """
    attempt, pauses_s = 1, first_pauses_s(interval_s)
    failures = FailureStreak()
    while True:
        try:
            await join(addresses)
            return True
        except JoinError as error:
            why = error
        if not pauses_s:
            attempt, pauses_s = attempt + 1, [interval_s]
        if attempts_max and attempt >= attempts_max:
            logger.error("joining %s failed, giving up: %s", what, why)
            return False
        pause_s = pauses_s.pop(0)
        level = failures.record_for_log(now=asyncio.get_running_loop().time())
        logger.log(level, "joining %s failed, next attempt in %gs: %s", what, pause_s, why)
        await asyncio.sleep(pause_s)


def first_pauses_s(interval_s: float) -> list[float]:
    """Split the first retry interval into delays of 1, 2, 4, ... seconds and the remainder.

    Differs from Consul, which waits the full interval. Agents that start together often fail their
    first attempt and succeed a second later.
    """
    pauses_s: list[float] = []
    left_s, pause_s = interval_s, 1.0
    while left_s > 2 * pause_s:
        pauses_s.append(pause_s)
        left_s, pause_s = left_s - pause_s, 2 * pause_s
    return [*pauses_s, left_s]
