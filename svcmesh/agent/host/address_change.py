"""Detects that the host's IP address has changed since the agent started.

This happens if the agent starts before the network is up, or if DHCP assigns a new address. Peers
and clients can no longer use the advertised address, so the agent restarts itself and rejoins with
the state in its data directory.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.address_templates import is_template
from svcmesh.config.interfaces import InterfaceAddress, host_addresses
from svcmesh.config.values import TypedValues
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.services.probes.localnet import is_local_address

logger = logging.getLogger("agent")

POLL_S: Final = 10.0
"""Interval between address checks."""


class AddressMonitor:
    """Compares the addresses that the agent advertises with those of its host."""

    def __init__(self, config: Callable[[], AgentConfig]) -> None:
        self._config = config
        # An address behind NAT is never on the host, so it cannot be lost.
        self._local = [*filter(is_local_address, dict.fromkeys(_advertised(config()).values()))]

    def failures(self) -> dict[str, str]:
        """Return an error for `svcmesh doctor` if the host has lost an advertised address."""
        lost = [address for address in self._local if not is_local_address(address)]
        if not lost:
            return {}
        return {
            "advertise_addr": f"this host no longer has the address {' or '.join(lost)}. "
            "Restore it, or check bind_addr and advertise_addr and restart the agent"
        }

    async def wait_for_change(self) -> None:
        """Wait until the host has lost an advertised address and a restart would use a new one."""
        if not _depends_on_host(self._config()):
            await asyncio.Event().wait()
        address = ""
        at_start: list[InterfaceAddress] = []
        with suppress(OSError):
            at_start = await in_thread(host_addresses)
        while not address:
            await next_tick(POLL_S)
            try:
                address = await in_thread(partial(new_address, self._config(), at_start))
            except OSError as error:
                logger.debug("cannot list the host's addresses: %s", error)
        logger.warning("host address changed to %s: restarting to advertise it", address)


def new_address(
    config: AgentConfig,
    at_start: Sequence[InterfaceAddress] = (),
    *,
    addresses_of_host: Callable[[], list[InterfaceAddress]] = host_addresses,
) -> str:
    """Return the address that a restart would advertise in place of a lost one.

    Return "" if the host still has the current addresses or lacks a new one, or if a restart is not
    safe because the configuration files were edited or are invalid. This rereads them, so it blocks
    on I/O. `at_start` has the host's addresses at the time when the agent started.
    """
    addresses = addresses_of_host()
    current = {str(address.ip) for address in addresses if address.is_forwardable}
    if current.issuperset(_advertised(config).values()) or not current:
        return ""
    try:
        reloaded = load_config(
            config.origin.flags,
            config.origin.files,
            addresses_of_host=lambda: addresses,
            host_name=lambda: config.node_name,
        )
    except ConfigError:
        return ""  # A restart would fail.
    if reloaded.values != config.values:
        return ""  # A restart would apply the edits prematurely.
    after_restart = _advertised(reloaded)
    for purpose, old in _advertised(config).items():
        new = after_restart.get(purpose, "")
        if old not in current and new in _replacements(old, at_start, addresses):
            return new
    return ""


def _replacements(
    lost: str, at_start: Sequence[InterfaceAddress], addresses: Sequence[InterfaceAddress]
) -> set[str]:
    """Return those of the host's `addresses` that may be advertised in place of `lost`.

    While the uplink is down, a local bridge such as docker0 can have the only private address.
    The host never loses that address, so an agent that switched to it would stay unreachable.
    """
    uplinks = {one.name for one in at_start if one.is_default and str(one.ip) == lost}
    return {
        str(one.ip)
        for one in addresses
        if one.is_forwardable and (not uplinks or one.is_default or one.name in uplinks)
    }


def _advertised(config: AgentConfig) -> dict[str, str]:
    """Return the addresses at which the agent tells others to reach its host, by purpose.

    Those in the `tagged_addresses` setting are omitted, because they may move between hosts.
    """
    given = TypedValues(config.values).mapping("tagged_addresses")
    return {
        "advertise_addr": config.advertise_addr,
        "advertise_addr_wan": config.advertise_addr_wan,
        "docker.address": config.docker.address,
        **{tag: ip for tag, ip in config.tagged_addresses.items() if tag not in given},
    }


def _depends_on_host(config: AgentConfig) -> bool:
    """Return whether the advertised address is detected, or any setting is an address template."""
    values = config.values
    is_detected = not values.get("advertise_addr") and config.bind_addr in ("0.0.0.0", "::")  # noqa: S104 -- compared with, not bound
    return is_detected or any(map(is_template, values.values()))
