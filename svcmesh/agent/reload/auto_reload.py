"""Implements `auto_reload_config`: reloads when configuration files or certificates change."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from svcmesh.agent.reload.reloading import CurrentConfig, Reloading
from svcmesh.config import AgentConfig
from svcmesh.config.stamps import Stamps, take_stamps, tls_paths
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread
from svcmesh.lib.phrases import join_truncated

logger = logging.getLogger("agent")

POLL_S: Final = 1.0
"""Polling interval.

A change is loaded once two polls in a row agree, because related files may be written one after
another and a large file takes time to write.
"""
MISSING_POLLS: Final = 60
"""Polls to wait if files were only deleted.

Reloading would deregister their services, but a deployment may be about to rewrite the files, or a
mount may be briefly unavailable.
"""
RETRY_POLLS: Final = 10
"""Polls between attempts to repeat a failed reload. Its cause may lie outside the watched files,
such as a certificate that the new configuration refers to and that does not exist yet."""
NAMES_MAX: Final = 3


async def reload_on_change(
    current: CurrentConfig, reloading: Reloading, *, poll_s: float = POLL_S
) -> None:
    """Poll the configuration and TLS files, and reload when they change. Runs until cancelled."""
    known = seen = current.config.origin.stamps
    stable_polls = 0
    while True:
        await asyncio.sleep(poll_s)
        try:
            before, seen = seen, await in_thread(partial(stamps, current.config))
        except ThreadLimitError:
            continue
        stable_polls = stable_polls + 1 if seen == before else 0
        # Ignore paths that the configuration no longer refers to.
        old = {stamp for path in seen for stamp in known.get(path, ())}
        new = {stamp for path in seen for stamp in seen[path]}
        is_retry = new == old and bool(reloading.facts.error) and stable_polls >= RETRY_POLLS
        if not is_retry and (new == old or not stable_polls):
            continue
        if new < old and stable_polls < MISSING_POLLS:
            if stable_polls == 1:
                gone = join_truncated(sorted(stamp.path for stamp in old - new), NAMES_MAX)
                logger.warning(
                    "reload: %s missing; its definitions will be removed in a minute", gone
                )
            continue
        # The baseline predates the reload, so a file written during it triggers another one.
        known, stable_polls = seen, 0
        # The reload logs its own errors.
        with suppress(ConfigError):
            await reloading.reload(is_retry=is_retry)


def stamps(config: AgentConfig) -> Stamps:
    """Return the stamps that reveal changes to the configuration and TLS files. Blocks on I/O."""
    return take_stamps([*config.origin.files, *tls_paths(config.tls)])
