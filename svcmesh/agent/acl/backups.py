"""Reports to the cluster that ACLs deny the snapshot agent's requests to this agent.

Without a valid token the snapshot agent cannot register the service that reports its health. So
the agent that denies it sets a gossip tag, and `doctor` on any node reports the tag.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from svcmesh.cluster.common.tags import BACKUPS_DENIED_TAG

QUIET_S: Final = 25.0
"""The tag is cleared after this long without a denial. The snapshot agent retries every 10 s."""


class DeniedBackups:
    """Sets a gossip tag while ACLs keep denying the snapshot agent's requests to this agent."""

    def __init__(self, set_tag: Callable[[str, str], None]) -> None:
        self._set_tag = set_tag
        self._clearing: asyncio.TimerHandle | None = None

    def record(self) -> None:
        """Record a denied request: set the tag, and clear it after `QUIET_S` without another."""
        self.close()
        self._set_tag(BACKUPS_DENIED_TAG, "1")
        loop = asyncio.get_running_loop()
        self._clearing = loop.call_later(QUIET_S, self._set_tag, BACKUPS_DENIED_TAG, "")

    def close(self) -> None:
        """Cancel the timer that would clear the tag."""
        if self._clearing is not None:
            self._clearing.cancel()
