"""Detects that the host's IP address has changed since the agent started.

This happens if the agent starts before the network is up, or if DHCP assigns a new address. Peers
can no longer reach the advertised address, so the agent restarts itself and rejoins with its state
intact.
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

POLL_S: Final = 10.0
"""Interval between address checks while no other agent is reachable."""


async def wait_for_address_change(
    is_alone: Callable[[], bool], config: Callable[[], AgentConfig]
) -> None:
    """Return once the host's address has changed and no other agent is reachable."""
    address = ""
    while not address:
        await asyncio.sleep(POLL_S)
        if is_alone():
            address = await in_thread(partial(new_address, config()))
    logger.warning(
        "host address changed to %s, but this agent advertises %s: restarting",
        address,
        config().advertise_addr,
    )


def new_address(
    config: AgentConfig,
    *,
    addresses_of_host: Callable[[], list[InterfaceAddress]] = host_addresses,
) -> str:
    """Return the address that a restart would advertise, if the host has lost the current one.

    Return "" if the host still has the current address or lacks the new one, or if a restart is not
    safe because the configuration files were edited or are invalid. This rereads them, so it blocks
    on I/O.
    """
    current = {str(address.ip) for address in addresses_of_host() if address.is_forwardable}
    if config.advertise_addr in current:
        return ""
    try:
        reloaded = load_config(
            config.origin.flags,
            config.origin.files,
            addresses_of_host=addresses_of_host,
            host_name=lambda: config.node_name,
        )
    except ConfigError:
        return ""  # A restart would fail.
    # Do not restart if the files were edited: that would apply changes prematurely.
    is_same = reloaded.values == config.values
    return reloaded.advertise_addr if is_same and reloaded.advertise_addr in current else ""
