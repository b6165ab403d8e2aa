"""Decides whether an agent that a signal stops leaves its cluster, or remains a member."""

import logging
import signal
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from svcmesh.agent.host.notify import is_host_shutting_down, is_unit_restarting
from svcmesh.config import AgentConfig, load_config
from svcmesh.errors import ConfigError
from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.lib.loop.threads import in_thread

logger = logging.getLogger("agent")

_IDENTITY: Final = ("node_name", "node_id", "datacenter", "data_dir", "start_join", "retry_join")
"""With another value for one of these settings, the agent may be another member, or join another
cluster.
"""
_HOST_NAME_FILE: Final = Path("/etc/hostname")


class LeavePolicy:
    """Create this when the process starts, so that it notices a later change of the host name."""

    def __init__(self) -> None:
        self._host_name = _saved_host_name()

    async def should_leave(self, config: AgentConfig, number: signal.Signals) -> bool:
        """Return whether the agent leaves the cluster when SIGINT or SIGTERM stops it."""
        if number is signal.SIGINT:
            return not config.skip_leave_on_interrupt
        if config.leave_on_terminate is None:
            return not await self._will_return(config)
        if config.leave_on_terminate:
            return True
        # Only systemd can tell a restart from a shutdown. In a container, SIGTERM is the shutdown.
        # If systemd does not respond, leave too: a restarted agent rejoins within seconds, whereas
        # a host that vanishes without leaving keeps getting traffic, and then raises an alert.
        return config.leave_on_shutdown and await is_host_shutting_down() is not False

    async def _will_return(self, config: AgentConfig) -> bool:
        """Return whether systemd is about to start the same member of the same cluster again."""
        if not await is_unit_restarting():
            return False
        try:
            change = await in_thread(partial(self._describe_change, config))
        except OSError as error:
            change = f"the configuration cannot be checked: {error}"
        if change:
            logger.info("Leaving the cluster before the restart, because %s", change)
        return not change

    def _describe_change(self, running: AgentConfig) -> str:
        """Return why the next process may not continue as this member, or ""."""
        try:
            saved = load_config(running.origin.flags, running.origin.files)
        except ConfigError as error:
            return f"the configuration is invalid: {error}"
        for name in _IDENTITY:
            if getattr(saved, name) != getattr(running, name):
                return f"{name} has changed"
        # With ProtectHostname=, as in the package's unit, this process still sees the old name.
        if not saved.values.get("node_name") and _saved_host_name() != self._host_name:
            return "the host name has changed"
        return ""


def _saved_host_name() -> bytes:
    with suppress(OSError):
        return read_limited(_HOST_NAME_FILE, SYSTEM_FILE).strip()
    return b""
