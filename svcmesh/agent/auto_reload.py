"""Reloading by itself, when configuration files or certificates have changed."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from svcmesh.agent.reloading import CurrentConfig, Reloading
from svcmesh.config import AgentConfig
from svcmesh.config.stamps import Stamps, take_stamps, tls_paths
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.phrases import first_of

logger = logging.getLogger("agent")

LOOK_S: Final = 1.0
"""Between two looks at the files. What has changed is read when it is the same for two of them:
several files may belong together, and a long one takes a moment to write."""
GONE_LOOKS: Final = 60
"""If files are missing and nothing else is new, it is to be the same for so many looks: their
services would leave the catalog, and a deployment may delete all files and write them anew, or a
mount be away for a moment."""
RETRY_LOOKS: Final = 10
"""Polls between attempts to repeat a failed reload. Its cause may lie outside the watched files,
such as a certificate that the new configuration refers to and that does not exist yet."""
NAMES_MAX: Final = 3


async def reload_on_change(
    in_force: CurrentConfig, reloading: Reloading, *, look_s: float = LOOK_S
) -> None:
    """Reload whenever files have changed, for ever."""
    known = seen = in_force.config.origin.stamps
    looks = 0
    while True:
        await asyncio.sleep(look_s)
        before, seen = seen, await in_thread(partial(stamps, in_force.config))
        looks = looks + 1 if seen == before else 0
        # Ignore paths that the configuration no longer refers to.
        old = {stamp for path in seen for stamp in known.get(path, ())}
        new = {stamp for path in seen for stamp in seen[path]}
        is_retry = new == old and bool(reloading.facts.refusal) and looks >= RETRY_LOOKS
        if not is_retry and (new == old or not looks):
            continue
        if new < old and looks < GONE_LOOKS:
            if looks == 1:
                gone = first_of(sorted(stamp.path for stamp in old - new), NAMES_MAX)
                logger.warning("reload: %s missing; what that defined goes in a minute", gone)
            continue
        # The baseline predates the reload, so a file written during it triggers another one.
        known, looks = seen, 0
        # What comes of it is in the log.
        with suppress(ConfigError):
            await reloading.reload(is_retry=is_retry)


def stamps(config: AgentConfig) -> Stamps:
    """Return the current stamps of the configuration files and TLS files. Blocks on disk I/O."""
    return take_stamps([*config.origin.files, *tls_paths(config.tls)])
