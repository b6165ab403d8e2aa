"""Reloads the configuration of a running agent and logs the changes."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from functools import partial

from svcmesh.config import AgentConfig
from svcmesh.config.reloading import Reload
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.diagnostics.detectors.config import ConfigFacts
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread
from svcmesh.lib.loop.time_slicing import TimeSlicer

logger = logging.getLogger("agent")

Apply = Callable[[AgentConfig], None]
"""Applies a changed setting, given the new configuration."""


def read_at_use(config: AgentConfig) -> None:
    """Do nothing. The handler for settings that are read from the configuration on each use."""


def applied_with_files(config: AgentConfig) -> None:
    """Do nothing. The handler for settings that `apply_files` has already applied."""


class CurrentConfig:
    """Holds the agent's current configuration. Only a reload replaces it."""

    def __init__(self, config: AgentConfig) -> None:
        self.config = config


class Reloading:
    """Performs configuration reloads: replaces the configuration and updates the components.

    `appliers` maps the path of every reloadable setting to a function. A function shared by several
    changed settings is called once. `apply_files` runs first on every reload and applies services,
    checks and certificates. It returns the reload with the actual outcome, or raises `ConfigError`.
    `installed_keys` returns the keys in the keyring that belongs to `encrypt` or `encrypt_wan`.
    """

    def __init__(
        self,
        current: CurrentConfig,
        *,
        appliers: Mapping[str, Apply],
        apply_files: Callable[[Reload], Awaitable[Reload]],
        read: Callable[[AgentConfig], Reload],
        installed_keys: Callable[[str], Collection[bytes]],
    ) -> None:
        unserved = set(appliers) ^ {setting.path for setting in SETTINGS if setting.reloadable}
        assert not unserved, f"declared reloadable, or applied, but not both: {unserved}"
        self._current = current
        self._appliers, self._apply_files, self._read = appliers, apply_files, read
        self.lock = asyncio.Lock()
        """Held during a reload."""
        self._reloads = self._failures = 0
        self._installed_keys = installed_keys
        self._unapplied: tuple[str, ...] = ()
        self._gossip_keys: Mapping[str, bytes | None] = {}
        self._last_error, self._failed_utc = "", 0.0

    async def reload(self, *, is_retry: bool = False) -> Reload:
        """Reread the configuration and apply the reloadable changes.

        With `is_retry`, a repeat of the previous error is neither logged nor counted.

        Raises:
            ConfigError: The new configuration is invalid or cannot be read. Nothing has changed.
        """
        # Serialize reloads, so that the most recently read configuration wins.
        async with self.lock:
            return await self._reload(is_retry=is_retry)

    async def _reload(self, *, is_retry: bool) -> Reload:
        try:
            result = await self._read_and_apply_files()
        except ConfigError as error:
            if is_retry and str(error) == self._last_error:
                raise
            self._failures += 1
            self._last_error, self._failed_utc = str(error), time.time()
            logger.error("reload: %s; the previous configuration stays active", error)
            raise
        self._current.config = result.config
        for apply in dict.fromkeys(
            self._appliers[change.setting.path] for change in result.applied
        ):
            apply(result.config)
        self._reloads += 1
        self._last_error = ""
        self._unapplied = tuple(change.setting.path for change in result.needs_restart)
        self._gossip_keys = result.gossip_keys
        slices = TimeSlicer()
        # A reload can log thousands of lines, so yield to the event loop.
        for level, line in _lines(result):
            logger.log(level, "reload: %s", line)
            if slices.should_pause:
                await slices.pause()
        return result

    async def _read_and_apply_files(self) -> Reload:
        try:
            # Files may be on slow disks, and large.
            result = await in_thread(partial(self._read, self._current.config))
            return await self._apply_files(result)
        except ThreadLimitError as error:
            raise ConfigError(str(error)) from error

    @property
    def _needs_restart(self) -> tuple[str, ...]:
        """The settings that await a restart, except gossip keys that were installed since."""
        keys = self._gossip_keys
        installed = {path for path, key in keys.items() if key in self._installed_keys(path)}
        return tuple(path for path in self._unapplied if path not in installed)

    @property
    def facts(self) -> ConfigFacts:
        """The last reload's error, if any, and the settings that await a restart."""
        return ConfigFacts(self._last_error, self._failed_utc, self._needs_restart)

    def stats(self) -> dict[str, object]:
        """Return the reload statistics shown by `svcmesh info`."""
        return {
            "reloads": self._reloads,
            "reload_failures": self._failures,
            "needs_restart": ", ".join(self._needs_restart),
        }


def _lines(result: Reload) -> Iterator[tuple[int, str]]:
    """Yield the log level and text of each line to log for a reload."""
    for warning in result.config.warnings:
        yield logging.WARNING, warning
    applied, restart = result.applied_lines(), result.restart_lines()
    for line in applied:
        yield logging.INFO, line
    for line in restart:
        yield logging.WARNING, f"{line}: needs a restart, not changed"
    if not (applied or restart):
        yield logging.INFO, "nothing has changed"
