"""Reloading a running agent: reads, applies what can be applied, and says what was done."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from svcmesh.config import AgentConfig
from svcmesh.config.reloading import Reload, reload_config
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.diagnostics.detectors.config import ConfigFacts
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.loop.time_slicing import TimeSlicer

logger = logging.getLogger("agent")

Apply = Callable[[AgentConfig], None]
"""Takes a setting's new value into use."""


def read_at_use(config: AgentConfig) -> None:
    """Apply a setting that is looked up in the configuration whenever it is needed."""


def applied_with_files(config: AgentConfig) -> None:
    """Apply a setting that `apply_files` has dealt with, together with files."""


class CurrentConfig:
    """The configuration that counts now. Only a reload replaces it."""

    def __init__(self, config: AgentConfig) -> None:
        self.config = config


class Reloading:
    """Replaces the configuration in force, and brings what reads it up to date.

    `appliers` has a function for every setting that can be reloaded, by its path; a function that
    several changed settings share is called once. `apply_files` is called first and every
    time: for services, checks and certificates; it says what files have brought, a line each, and
    may refuse with a ConfigError.
    """

    def __init__(
        self,
        in_force: CurrentConfig,
        *,
        appliers: Mapping[str, Apply],
        apply_files: Callable[[AgentConfig], Awaitable[Sequence[str]]],
        read: Callable[[AgentConfig], Reload] = reload_config,
    ) -> None:
        unserved = set(appliers) ^ {one.path for one in SETTINGS if one.reloadable}
        assert not unserved, f"declared reloadable, or applied, but not both: {unserved}"
        self._in_force = in_force
        self._appliers, self._apply_files, self._read = appliers, apply_files, read
        self._turn = asyncio.Lock()
        self._reloads = self._failures = 0
        self._needs_restart: tuple[str, ...] = ()
        self._refusal, self._refused_utc = "", 0.0

    async def reload(self, *, is_retry: bool = False) -> Reload:
        """Read the configuration's sources again, and apply what can be applied.

        With `is_retry`, a repeat of the previous error is neither logged nor counted.

        Raises:
            ConfigError: They are wrong. Nothing has changed.
        """
        # One at a time: what was read later is in force in the end.
        async with self._turn:
            return await self._reload(is_retry=is_retry)

    async def _reload(self, *, is_retry: bool) -> Reload:
        try:
            # Files may be on slow disks, and large.
            found = await in_thread(partial(self._read, self._in_force.config))
            found = replace(found, files=tuple(await self._apply_files(found.config)))
        except ConfigError as error:
            if is_retry and str(error) == self._refusal:
                raise
            self._failures += 1
            self._refusal, self._refused_utc = str(error), time.time()
            logger.error("reload: %s; nothing has changed", error)
            raise
        self._in_force.config = found.config
        for apply in dict.fromkeys(self._appliers[one.setting.path] for one in found.applied):
            apply(found.config)
        self._reloads += 1
        self._refusal = ""
        self._needs_restart = tuple(one.setting.path for one in found.needs_restart)
        slices = TimeSlicer()
        # There may be thousands.
        for level, line in _lines(found):
            logger.log(level, "reload: %s", line)
            if slices.is_over:
                await slices.pause()
        return found

    @property
    def facts(self) -> ConfigFacts:
        """What the last reload has left."""
        return ConfigFacts(self._refusal, self._refused_utc, self._needs_restart)

    def stats(self) -> dict[str, object]:
        """What `info` shows of it."""
        return {
            "reloads": self._reloads,
            "reload_failures": self._failures,
            "needs_restart": ", ".join(self._needs_restart),
        }


def _lines(found: Reload) -> Iterator[tuple[int, str]]:
    """What is logged of a reload, with the level of each line."""
    for warning in found.config.warnings:
        yield logging.WARNING, warning
    applied, restart = found.applied_lines(), found.restart_lines()
    for line in applied:
        yield logging.INFO, line
    for line in restart:
        yield logging.WARNING, f"{line}: needs a restart, not changed"
    if not (applied or restart):
        yield logging.INFO, "nothing has changed"
