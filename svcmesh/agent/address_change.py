"""An agent whose host has another address than when it started.

The agent was there before the network was, or DHCP has given another address. Nobody reaches it
then at the one that it has told them, so it begins anew: as after a restart, the others find it
where it is, with everything that it had.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.interfaces import InterfaceAddress, host_addresses
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import in_thread

logger = logging.getLogger("agent")

LOOK_S: Final = 10.0
"""Between two looks, while no other agent is reached."""


async def moved(is_alone: Callable[[], bool], config: Callable[[], AgentConfig]) -> None:
    """Return when the host has another address, and no other agent is reached for it."""
    address = ""
    while not address:
        await asyncio.sleep(LOOK_S)
        if is_alone():
            address = await in_thread(partial(new_address, config()))
    logger.warning(
        "this host is at %s now, and the others look for it at %s: beginning anew",
        address,
        config().advertise_addr,
    )


def new_address(
    config: AgentConfig,
    *,
    addresses_of_host: Callable[[], list[InterfaceAddress]] = host_addresses,
) -> str:
    """The address that the same configuration gives now, if the former one is gone; blocking."""
    here = {str(one.ip) for one in addresses_of_host() if one.is_forwardable}
    if config.advertise_addr in here:
        return ""
    try:
        fresh = load_config(
            config.origin.flags,
            config.origin.files,
            addresses_of_host=addresses_of_host,
            host_name=lambda: config.node_name,
        )
    except ConfigError:
        return ""  # It could not start.
    # What somebody has changed waits for him.
    is_same = fresh.values == config.values
    return fresh.advertise_addr if is_same and fresh.advertise_addr in here else ""
