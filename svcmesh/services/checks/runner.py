"""The asyncio driver for `CheckTable`: supplies its clock and timer, and runs its probes."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from gossip import LoopMonitor
from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.installation import RESTART_NEEDED, is_caused_by_missing_files
from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.lib.loop.threads import ThreadLimitError
from svcmesh.lib.loop.timer import DeadlineTimer
from svcmesh.lib.system import descriptor_limit
from svcmesh.services.checks.table import (
    LATE_S,
    CancelProbe,
    CheckChanged,
    CheckEffect,
    CheckTable,
    FailureTolerated,
    ServiceExpired,
    StartProbe,
)
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import ProbeContext, ProbeResult

logger = logging.getLogger("agent.checks")

CheckEvent = CheckChanged | FailureTolerated | ServiceExpired


PROBES_MAX: Final = 4096


def concurrent_probes_max() -> int:
    """Return the limit on concurrent probes: 1/8 of the open file limit, from 16 to 4096."""
    return max(16, min(PROBES_MAX, descriptor_limit() // 8))


class CheckRunner:
    """Starts and cancels probes for a `CheckTable`, and passes other effects to `on_fact`."""

    def __init__(
        self,
        table: CheckTable,
        *,
        on_fact: Callable[[CheckEvent], None],
        dialer: Dialer,
    ) -> None:
        self.table = table
        self._on_fact = on_fact
        self._loop = asyncio.get_running_loop()
        self._alarm = DeadlineTimer(self._on_timer)
        self._dialer = dialer
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._pause_count = 0
        self._monitor = LoopMonitor(self._on_stall)

    async def close(self) -> None:
        """Cancel all probes and timers."""
        self._alarm.close()
        self._monitor.close()
        await cancel_and_wait(self._tasks.values())
        await cancel_and_wait(self._dialer.commands)
        self._dialer.close()

    def apply_effects(self, effects: Iterable[CheckEffect]) -> None:
        """Apply the effects that the check table returned, and re-arm its timer."""
        for effect in effects:
            match effect:
                case StartProbe():
                    task = self._loop.create_task(self._run(effect))
                    self._tasks[effect.run] = task
                case CancelProbe():
                    if (running := self._tasks.pop(effect.run, None)) is not None:
                        running.cancel()
                case _:
                    self._on_fact(effect)
        self._alarm.set(self.table.next_deadline_at)

    def remove(self, check_id: str) -> None:
        """Remove a check from the table, and stop waiting for the commands that it left behind."""
        definition, commands = self.table[check_id].definition, self._dialer.commands
        effects = self.table.remove(check_id)
        if definition.runs_commands:
            commands.release(definition.probe)
            for effect in effects:
                if isinstance(effect, CancelProbe) and (task := self._tasks.get(effect.run)):
                    # The canceled run may leave a command behind too.
                    task.add_done_callback(lambda _: commands.release(definition.probe))
        self.apply_effects(effects)

    def release_commands(self) -> None:
        """Let every check run again that waits for a command from an earlier run."""
        self._dialer.commands.release()

    def _on_timer(self) -> None:
        self.apply_effects(self.table.handle_timer(now=self._loop.time()))

    def _on_stall(self, late_s: float) -> None:
        # Part of every stall counts, so that checks still expire on an overloaded host.
        if late_s > LATE_S:
            self._pause_count += 1
            self.table.handle_pause(late_s - LATE_S, now=self._loop.time())

    async def _probe(self, start: StartProbe) -> ProbeResult:
        """Run a probe, and repeat it once if it timed out and this process stalled meanwhile."""
        definition, bytes_max = start.definition, start.output_bytes_max
        pause_count, timeout_at = self._pause_count, self._loop.time() + definition.timeout_s
        result = await run_probe(definition, self._dialer, output_bytes_max=bytes_max)
        has_timed_out = result.status is HealthStatus.CRITICAL and self._loop.time() >= timeout_at
        if has_timed_out and self._pause_count != pause_count:
            return await run_probe(definition, self._dialer, output_bytes_max=bytes_max)
        return result

    async def _run(self, start: StartProbe) -> None:
        try:
            result = await self._probe(start)
        except Exception as error:
            # A bug in a probe must not stop the check from being scheduled again.
            logger.exception("check %s: internal error in the probe", start.check_id)
            result = ProbeResult(HealthStatus.CRITICAL, "Internal error")
            if is_caused_by_missing_files(error) and start.check_id in self.table:
                # The error says nothing about the service, so the check keeps its status.
                status = self.table[start.check_id].status
                result = ProbeResult(status, f"The check cannot run, because {RESTART_NEEDED}")
        self._tasks.pop(start.run, None)
        self.apply_effects(
            self.table.handle_result(start.check_id, start.run, result, now=self._loop.time())
        )


async def run_probe(
    definition: CheckDefinition, dialer: Dialer, *, output_bytes_max: int
) -> ProbeResult:
    """Run a check's probe once. A timeout or `ProbeError` becomes a critical result."""
    probe, timeout_s = definition.probe, definition.timeout_s
    assert probe is not None
    context = ProbeContext(
        dialer, output_bytes_max, timeout_s, bytearray(), decides_tag=bool(definition.tag)
    )
    try:
        async with asyncio.timeout(timeout_s):
            return await probe.probe(context)
    except TimeoutError:
        output = probe.timed_out(timeout_s)
        if context.partial_output:
            output += f"\n\n{context.partial_output.decode('utf-8', 'replace')}"
    except (ProbeError, ThreadLimitError) as error:
        output = str(error)
    return ProbeResult(HealthStatus.CRITICAL, output)
