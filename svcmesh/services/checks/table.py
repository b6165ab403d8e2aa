"""The checks of one agent: their states, and when which of them is run. No I/O.

| input                      | does                                                            |
|----------------------------|-----------------------------------------------------------------|
| `put`, `remove`            | add, replace or drop a check                                    |
| `handle_timer`             | start probes that are due, expire TTLs, publish late output     |
| `handle_result`            | take the result of a probe, by the check's thresholds           |
| `report`, `follow`         | take the state of a TTL check; of an alias                      |

What comes out are the effects below. The shell runs probes, publishes records, and re-arms one
timer at `next_deadline_at`. One call handles no more than `BATCH` deadlines, so that a late one
does not stall the loop; `next_deadline_at` is in the past then.

Probes keep a fixed rate: a run is due one interval after the last one was due, however late that
one came. A run that has not ended when the next is due delays it; two runs of one check never
overlap. Each check has a phase of its own, so runs are spread over the interval from the start.
Critical checks have their first run as soon as there is room: nobody finds their service before.
"""

import heapq
from collections import deque
from collections.abc import Iterator, Mapping
from math import inf
from random import Random
from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.strings import valid_utf8
from svcmesh.services.definitions.checks import OUTPUT_BYTES_MAX, CheckDefinition, Ttl
from svcmesh.services.probes.kind import ProbeResult

FIRST_AT_ONCE: Final = 4
"""First runs of critical checks at the same time: all may be for one small server."""

FIRST_S_MIN: Final = 0.01
FIRST_S_MAX: Final = 3.0
"""So long each of them keeps others from their turn. So at most 400 are begun in a second, and a
new service does not wait for all that are dead."""

BATCH: Final = 8
"""Probes started and deadlines handled in one call; opening a connection takes some 0.2 ms."""

SLOW_S: Final = 1.0
"""A check whose probe takes longer waits in a queue of its own."""

LATE_S: Final = 1.0
"""A probe that starts so much later than it was due counts as late."""

SPREAD_S_MAX: Final = 60.0
"""New checks, and those that were missed, are spread over their interval, but no longer."""


class CheckConfig(Struct, frozen=True):
    """What the agent's settings say about all checks."""

    output_bytes_max: int = OUTPUT_BYTES_MAX
    discards_output: bool = False
    """Keep no output of any check."""
    update_interval_s: float = 300.0
    """How often output alone, without a change of status, is published; 0: at once."""
    probes_max: int = 1024
    """Probes that run at the same time; more of them wait, and start late. Slow ones, whose last
    run took over `SLOW_S`, get half of them at most: dead targets do not delay the others."""


class StartProbe(Struct, frozen=True):
    """Run this now, and hand the result in with its number."""

    check_id: str
    run: int
    definition: CheckDefinition
    output_bytes_max: int


class CancelProbe(Struct, frozen=True):
    """End this run, if it has not ended: nobody waits for its result."""

    run: int


class CheckChanged(Struct, frozen=True):
    """The state of a check has changed, or output is due: publish it."""

    check_id: str
    has_turned: bool = False
    """Whether this is news: another status, but not that a new check passes."""


class ServiceExpired(Struct, frozen=True):
    """A check of a service was critical for too long: deregister the service."""

    service_id: str
    check_id: str


CheckEffect = StartProbe | CancelProbe | CheckChanged | ServiceExpired


class CheckState(Struct, frozen=True):
    """A check as the API shows it."""

    definition: CheckDefinition
    status: HealthStatus
    output: str
    since: float
    """Monotonic instant of the last change of status."""
    checked_at: float | None
    """Monotonic instant of the last result or report."""
    last_result: HealthStatus | None = None
    """The outcome of the latest probe, before thresholds apply; None until a probe has finished."""


class _Check(Struct, eq=False):
    """One check. Its deadlines are infinite while they do not apply.

    Invariant: `run` is the number of the probe that is on its way or waits for its turn, 0 without
    one; `run_at` is infinite then.
    """

    definition: CheckDefinition
    status: HealthStatus
    since: float
    output: str = ""
    checked_at: float | None = None
    last_result: HealthStatus | None = None
    successes: int = 0
    failures: int = 0
    run: int = 0
    last_report: str = ""
    """Output of the last report of a TTL check."""
    run_at: float = inf
    expire_at: float = inf
    publish_at: float = inf
    deregister_at: float = inf
    due_at: float = inf
    """When the current run was due."""
    next_at: float = inf
    """When the next run is due by the check's rate. The first one may be earlier."""
    is_untried: bool = False
    """Whether there has been no result since it was scheduled."""
    was_put_off: bool = False
    """Whether the run that is due was due before, while this process stood still."""
    was_given_time: bool = False
    """Whether its deadlines were put off since its last result, while this process stood still."""
    started_at: float = 0.0
    """When the current run was started."""
    is_slow: bool = False
    is_new: bool = True
    """Whether it has had no result yet, nor a report."""
    heap_at: float = inf
    """The earliest entry of the table's heap for this check."""

    @property
    def deadline_at(self) -> float:
        """When something is to be done about the check."""
        return min(self.run_at, self.expire_at, self.publish_at, self.deregister_at)


class CheckTable:
    """All checks of one agent by id. `rng` spreads runs and publications, and nothing else."""

    def __init__(self, config: CheckConfig, *, rng: Random) -> None:
        self._config, self._rng = config, rng
        self._checks: dict[str, _Check] = {}
        self._heap: list[tuple[float, int, str]] = []
        self._entries = 0
        self._runs = 0
        self._running: dict[int, bool] = {}
        """Numbers of the runs that have been started, and whether each is of a slow check."""
        self._slow_running = 0
        self._waiting: deque[tuple[str, int]] = deque()
        self._slow_waiting: deque[tuple[str, int]] = deque()
        self._untried: deque[str] = deque()
        """Checks that wait for their first run, before it is due."""
        self._first: dict[int, float] = {}
        """Their runs that keep others waiting, and until when."""
        self._effects: list[CheckEffect] = []
        self.probes_started = 0
        self.probes_late = 0
        """Those that started more than `LATE_S` after they were due."""

    # -- reading ----------------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._checks)

    def __contains__(self, check_id: object) -> bool:
        return check_id in self._checks

    def __iter__(self) -> Iterator[str]:
        return iter(self._checks)

    def __getitem__(self, check_id: str) -> CheckState:
        check = self._checks[check_id]
        return CheckState(
            check.definition,
            check.status,
            check.output,
            check.since,
            check.checked_at,
            check.last_result,
        )

    def count(self, source: type) -> int:
        """How many checks have this kind of source."""
        return sum(isinstance(check.definition.source, source) for check in self._checks.values())

    @property
    def next_deadline_at(self) -> float:
        """When `handle_timer` is due; infinite when there is nothing to wait for."""
        if self._next_queue() is not None:
            return -inf
        at = self._heap[0][0] if self._heap else inf
        if self._untried:
            is_full = len(self._first) >= FIRST_AT_ONCE
            at = min(at, min(self._first.values()) if is_full else -inf)
        return at

    @property
    def counters(self) -> Mapping[str, int]:
        """Totals since the start, and what is going on."""
        return {
            "probes_started": self.probes_started,
            "probes_late": self.probes_late,
            "probes_running": len(self._running),
        }

    # -- checks come and go -----------------------------------------------------------------

    def put(
        self,
        definition: CheckDefinition,
        *,
        now: float,
        state: ProbeResult | None = None,
    ) -> list[CheckEffect]:
        """Add or replace a check.

        A check that was there keeps its state, and its schedule unless that changes; a new one
        starts with `state`, or else as its definition says. A TTL begins anew in any case.
        """
        old = self._checks.get(definition.id)
        check = _Check(definition, definition.status, now)
        if old is not None:
            check.status, check.output, check.since = old.status, old.output, old.since
            check.checked_at, check.last_report = old.checked_at, old.last_report
            check.is_new, check.last_result = old.is_new, old.last_result
        elif state is not None:
            check.status, check.output = state.status, self._shortened(definition, state.output)
            check.last_report = state.output
        if isinstance(definition.source, Ttl):
            check.expire_at = now + definition.source.ttl_s
        elif definition.probe is not None:
            self._schedule(check, old, now)
        self._watch_criticality(check, now)
        self._checks[definition.id] = check
        self._arm(check)
        self._effects.append(CheckChanged(definition.id))
        if old is not None and old.run != check.run:
            # A run of another definition says nothing about this one.
            self._cancel_run(old)
        return self._taken()

    def hurry(self, check_id: str) -> None:
        """Let a new check run as soon as there is room: its state may not hold any more."""
        self._untried.append(check_id)

    def remove(self, check_id: str) -> list[CheckEffect]:
        """Drop a check; one that is not there is fine."""
        check = self._checks.pop(check_id, None)
        if check is not None:
            self._cancel_run(check)
        return self._taken()

    def _schedule(self, check: _Check, old: _Check | None, now: float) -> None:
        definition = check.definition
        if old is not None and _schedule_of(old.definition) == _schedule_of(definition):
            check.run_at, check.due_at, check.next_at = old.run_at, old.due_at, old.next_at
            check.run, check.started_at, check.is_slow = old.run, old.started_at, old.is_slow
            check.is_untried, check.was_put_off = old.is_untried, old.was_put_off
            check.successes, check.failures = old.successes, old.failures
            return
        check.is_untried = True
        check.next_at = now + self._rng.uniform(0, definition.interval_s)
        check.run_at = min(check.next_at, now + self._rng.uniform(0, SPREAD_S_MAX))
        if check.status is HealthStatus.CRITICAL:
            self._untried.append(definition.id)

    # -- what happens -----------------------------------------------------------------------

    def handle_timer(self, *, now: float) -> list[CheckEffect]:
        """Advance to `now`. An early call does nothing."""
        for _ in range(BATCH):
            if not self._heap or self._heap[0][0] > now:
                break
            at, _, check_id = heapq.heappop(self._heap)
            check = self._checks.get(check_id)
            if check is None or check.heap_at != at:
                continue
            check.heap_at = inf
            self._advance(check, now)
            self._arm(check)
        self._queue_untried(now)
        self._start_waiting(now)
        return self._taken()

    def handle_pause(self, paused_s: float, *, now: float) -> None:
        """Extend TTL and deregistration deadlines by the time the process was not running.

        No deadline moves further than its full duration from `now`.
        """
        for check in self._checks.values():
            definition = check.definition
            if isinstance(definition.source, Ttl) and check.expire_at < inf:
                check.expire_at = min(check.expire_at + paused_s, now + definition.source.ttl_s)
            if check.deregister_at < inf:
                latest_at = now + definition.deregister_after_s
                check.deregister_at = min(check.deregister_at + paused_s, latest_at)

    def handle_result(
        self, check_id: str, run: int, result: ProbeResult, *, now: float
    ) -> list[CheckEffect]:
        """Take the result of a probe; one of a check that is gone or changed has no effect."""
        self._end_run(run)
        check = self._checks.get(check_id)
        if check is not None and check.run == run:
            check.run, check.is_untried = 0, False
            check.is_slow = now - check.started_at > SLOW_S
            # More than an interval late: what was missed is not made up for.
            is_late = check.next_at <= now - check.definition.interval_s
            check.run_at = now if is_late else check.next_at
            check.checked_at, check.last_result = now, result.status
            self._judge(check, result, now)
            if check.definition.retry_s and check.status is HealthStatus.CRITICAL:
                check.run_at = max(now, check.started_at + check.definition.retry_s)
            self._arm(check)
        return self._taken()

    def report(
        self, check_id: str, status: HealthStatus, output: str, *, now: float
    ) -> list[CheckEffect]:
        """Take what a service says of its TTL check, which lives on for its TTL.

        Raises:
            KeyError: There is no such check, or it has no TTL.
        """
        check = self._checks[check_id]
        if not isinstance(check.definition.source, Ttl):
            raise KeyError(check_id)
        check.expire_at = now + check.definition.source.ttl_s
        check.checked_at = now
        check.last_report = self._shortened(check.definition, output)
        self._set(check, status, check.last_report, now)
        self._arm(check)
        return self._taken()

    def follow(
        self, check_id: str, status: HealthStatus, output: str, *, now: float
    ) -> list[CheckEffect]:
        """Set the state of an alias, as what it follows has it."""
        check = self._checks[check_id]
        check.checked_at = now
        self._set(check, status, output, now)
        self._arm(check)
        return self._taken()

    def _advance(self, check: _Check, now: float) -> None:
        is_late = now - min(check.expire_at, check.deregister_at) > LATE_S
        if is_late and not check.was_given_time:
            self._give_time(check, now)
        if check.expire_at <= now:
            check.expire_at = inf
            output = "TTL expired"
            if check.last_report:
                output += f" (last output before timeout follows): {check.last_report}"
            self._set(check, HealthStatus.CRITICAL, output, now)
        if check.publish_at <= now:
            check.publish_at = inf
            self._effects.append(CheckChanged(check.definition.id))
        if check.deregister_at <= now:
            # Again after the same time, if the disk refuses now.
            check.deregister_at = now + check.definition.deregister_after_s
            self._effects.append(ServiceExpired(check.definition.service_id, check.definition.id))
        late_s = now - check.run_at
        if late_s > LATE_S and not check.was_put_off:
            # This process stood still. What all checks have missed is not to come in one burst.
            check.was_put_off = True
            check.run_at = now + self._rng.uniform(
                0, min(check.definition.interval_s, SPREAD_S_MAX)
            )
            self.probes_late += 1
        elif late_s >= 0:
            self._queue(check, check.run_at)

    def _give_time(self, check: _Check, now: float) -> None:
        """This process stood still, and perhaps its whole host: nobody could report, or recover."""
        check.was_given_time = True
        if isinstance(check.definition.source, Ttl) and check.expire_at < inf:
            check.expire_at = now + check.definition.source.ttl_s
        if check.deregister_at < inf:
            check.deregister_at = now + check.definition.deregister_after_s

    def _queue(self, check: _Check, due_at: float) -> None:
        self._runs += 1
        check.run, check.due_at, check.run_at = self._runs, due_at, inf
        check.was_put_off = False
        if check.next_at <= due_at:
            check.next_at = due_at + check.definition.interval_s
        queue = self._slow_waiting if check.is_slow else self._waiting
        queue.append((check.definition.id, check.run))

    def _queue_untried(self, now: float) -> None:
        """Let them have their turn, as far as there is room."""
        if self._first:
            self._first = {run: until for run, until in self._first.items() if until > now}
        while self._untried and len(self._first) < FIRST_AT_ONCE:
            check = self._checks.get(self._untried.popleft())
            if check is not None and check.is_untried and not check.run:
                self._queue(check, now)
                self._first[check.run] = now + FIRST_S_MAX

    def _judge(self, check: _Check, result: ProbeResult, now: float) -> None:
        """Apply the thresholds of the check."""
        definition, status = check.definition, result.status
        if status is not HealthStatus.CRITICAL:
            check.successes, check.failures = check.successes + 1, 0
            if check.successes < definition.success_before_passing:
                return
        else:
            check.successes, check.failures = 0, check.failures + 1
            before_critical = definition.failures_before_critical
            if check.failures < before_critical:
                if check.failures < (definition.failures_before_warning or before_critical):
                    return
                status = HealthStatus.WARNING
        self._set(check, status, result.output, now)

    def _set(self, check: _Check, status: HealthStatus, output: str, now: float) -> None:
        output = "" if self._config.discards_output else output
        check_id = check.definition.id
        check.was_given_time = False
        if status is not check.status:
            check.status, check.output, check.since = status, output, now
            check.publish_at = inf
            self._watch_criticality(check, now)
            is_news = not check.is_new or status is not HealthStatus.PASSING
            self._effects.append(CheckChanged(check_id, has_turned=is_news))
        elif output != check.output:
            check.output = output
            # Why a new check fails is what others ask for first.
            is_first_failure = check.is_new and status is not HealthStatus.PASSING
            wait_s = 0.0 if is_first_failure else self._config.update_interval_s
            if wait_s <= 0:
                self._effects.append(CheckChanged(check_id))
            elif check.publish_at == inf:
                check.publish_at = now + wait_s * self._rng.uniform(0.5, 1.5)
        check.is_new = False

    def _watch_criticality(self, check: _Check, now: float) -> None:
        definition = check.definition
        is_watched = definition.deregister_after_s > 0 and definition.service_id
        if is_watched and check.status is HealthStatus.CRITICAL:
            check.deregister_at = check.since + definition.deregister_after_s
            # A definition that comes late to a critical check counts from now.
            check.deregister_at = max(check.deregister_at, now)
        else:
            check.deregister_at = inf

    def _taken(self) -> list[CheckEffect]:
        """The effects of an input, which are then forgotten."""
        effects, self._effects = self._effects, []
        return effects

    # -- running ----------------------------------------------------------------------------

    def _start_waiting(self, now: float) -> None:
        started = 0
        while started < BATCH and (queue := self._next_queue()) is not None:
            check_id, run = queue.popleft()
            check = self._checks.get(check_id)
            if check is None or check.run != run:
                continue
            started += 1
            self._running[run] = check.is_slow
            self._slow_running += check.is_slow
            self.probes_started += 1
            self.probes_late += now - check.due_at > LATE_S
            check.started_at = now
            definition = check.definition
            self._effects.append(
                StartProbe(check_id, run, definition, self._output_max(definition))
            )

    def _next_queue(self) -> deque[tuple[str, int]] | None:
        """Whose turn it is to start a probe; None when nobody waits who may."""
        probes_max = self._config.probes_max
        if len(self._running) >= probes_max:
            return None
        if self._waiting:
            return self._waiting
        if self._slow_waiting and self._slow_running < max(1, probes_max // 2):
            return self._slow_waiting
        return None

    def _end_run(self, run: int) -> bool:
        """Let another probe take the place of a run; False if it had none."""
        is_slow = self._running.pop(run, None)
        if run in self._first:
            self._first[run] -= FIRST_S_MAX - FIRST_S_MIN
        self._slow_running -= bool(is_slow)
        return is_slow is not None

    def _cancel_run(self, check: _Check) -> None:
        if self._end_run(check.run):
            self._effects.append(CancelProbe(check.run))

    def _arm(self, check: _Check) -> None:
        """Let the heap have an entry at the check's deadline, or earlier."""
        at = check.deadline_at
        if at < check.heap_at:
            check.heap_at = at
            self._entries += 1
            heapq.heappush(self._heap, (at, self._entries, check.definition.id))

    def _output_max(self, definition: CheckDefinition) -> int:
        own, agents = definition.output_bytes_max, self._config.output_bytes_max
        return min(own, agents) if own else agents

    def _shortened(self, definition: CheckDefinition, output: str) -> str:
        return shorten(output, self._output_max(definition))


def shorten(output: str, bytes_max: int) -> str:
    """Cut an output to so many bytes; it says so itself then."""
    if len(output) <= bytes_max // 4:
        return output
    raw = valid_utf8(output).encode()
    if len(raw) <= bytes_max:
        return output
    kept = raw[:bytes_max].decode("utf-8", "ignore")
    return f"{kept} ... (captured {bytes_max} of {len(raw)} bytes)"


def _schedule_of(definition: CheckDefinition) -> tuple[object, ...]:
    return (definition.source, definition.interval_s, definition.timeout_s)
