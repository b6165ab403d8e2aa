"""Forwards each Eureka write to the agent on the instance's own host.

An instance shares the maintenance mode, node checks and restarts of the agent that has it. Java
clients choose among their agents at random, so that must not depend on which agent they ask.

The caller chooses the instance's address, and a write can carry a token. Therefore:

- The destination comes from the member list, never from the request or from a redirect.
- An agent offers its port with `EUREKA_TAG` only if it listens on its advertised address. Any other
  program on that port would get the token.
- An agent with `allow_write_http_from` offers no port, because it would see only the address of the
  forwarding agent.
- A token from the agent's own host is not forwarded, because Eureka's API has no TLS.
- Both agents check the token, and no write is forwarded twice.
"""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from dnsserver.wire.addresses import normalize_address
from gossip.serf.events import MemberStatus
from gossip.types import Address, MemberName
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.config import AgentConfig
from svcmesh.config.interfaces import host_addresses
from svcmesh.config.net_settings import eureka_listeners
from svcmesh.integrations.eureka.instances import Identity, parse_uint_or_zero
from svcmesh.lib.golang.formats import PORT_MAX
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.http.messages import Request
from svcmesh.net.http.routing import origin_form

logger = logging.getLogger("agent.eureka")

EUREKA_TAG: Final = "eureka"
"""The gossip tag with the port at which an agent accepts forwarded writes."""
FORWARDED_HEADER: Final = "x-svcmesh-forwarded"
ANSWER_S: Final = 3.0
"""Java clients time out at 8 s, and this agent may still have to apply the write itself."""
PAUSE_S: Final = 60.0
"""How long nothing is forwarded to an agent whose port has timed out."""
ENTRIES_MAX: Final = 4096
ANY_IPV4: Final = "0.0.0.0"  # noqa: S104 -- compared with, not bound


class WriteForwarder:
    """Sends Eureka writes to other agents, and offers this agent's port to them."""

    def __init__(self, config: AgentConfig, view: CatalogView, pool: GossipPool) -> None:
        self._config, self._view, self._pool = config, view, pool
        self._interface_ips: set[str] = set()
        self._paused_until: BoundedDict[Address, float] = BoundedDict(ENTRIES_MAX)
        self._addresses: BoundedDict[Identity, str] = BoundedDict(ENTRIES_MAX)
        """The addresses of the latest forwarded registrations, which the catalog may still lack."""

    def start(self) -> None:
        """Offer this agent's port if that is safe. Call this once the port is open."""
        with suppress(OSError):  # A sandbox may forbid the list.
            self._interface_ips = {str(one.ip) for one in host_addresses()}
        config, advertised = self._config, self._pool.gossip.local.address.host
        hosts = [listener.host for listener in eureka_listeners(config)]
        is_listening = advertised in hosts or (
            self._is_local(advertised) and _has_wildcard_for(advertised, hosts)
        )
        if is_listening and not config.http_config.allow_write_http_from:
            self._pool.set_tag(EUREKA_TAG, str(config.ports.eureka))

    async def register(self, request: Request, identity: Identity, address: str) -> bool:
        """Forward a registration. Return whether the agent at `address` has accepted it."""
        is_accepted = await self._forward(request, address, await request.read()) == 204
        if is_accepted:
            self._addresses[identity] = address
        return is_accepted

    async def change(self, request: Request, identity: Identity, address: str) -> int | None:
        """Forward any other write. Return the other agent's status, or None without a response.

        `address` is the instance's address in the catalog, or "" if it is not there.
        """
        return await self._forward(request, address or self._addresses.get(identity, ""), b"")

    async def _forward(self, request: Request, address: str, body: bytes) -> int | None:
        if FORWARDED_HEADER in request.headers or self._has_local_token(request):
            return None
        target, clock = self._eureka_port_at(address), asyncio.get_running_loop().time
        if target is None or clock() < self._paused_until.get(target, 0):
            return None
        try:
            async with asyncio.timeout(ANSWER_S):
                return await _send(request, target, body)
        except TimeoutError:
            self._paused_until[target] = clock() + PAUSE_S
            logger.warning(
                "the Eureka port %s does not respond, so its host's instances register with this "
                "agent: check the firewall",
                target,
            )
            return None

    def _eureka_port_at(self, address: str) -> Address | None:
        """Return the port that the only live agent at `address` offers, unless it is this agent."""
        nodes = self._view.nodes_by_address(normalize_address(address) or address)
        members = [self._pool.gossip.member(MemberName(one.name)) for one in nodes if one.is_own]
        alive = [one for one in members if one and one.status is MemberStatus.ALIVE]
        if len(alive) != 1 or alive[0].name == self._pool.gossip.local.name:
            return None
        port = parse_uint_or_zero(alive[0].tags.get(EUREKA_TAG))
        return Address(alive[0].address.host, port) if 0 < port <= PORT_MAX else None

    def _has_local_token(self, request: Request) -> bool:
        """Return whether the request has credentials that have not crossed the network."""
        if "authorization" not in request.headers:
            return False
        client = normalize_address(request.remote.partition("%")[0])
        return not client or client == self._config.advertise_addr or self._is_local(client)

    def _is_local(self, ip: str) -> bool:
        return ip in self._interface_ips or ip_address(ip).is_loopback


def _has_wildcard_for(ip: str, hosts: Collection[str]) -> bool:
    """Return whether a listener on one of `hosts` serves every local address of `ip`'s family."""
    if ":" in ip:
        return "::" in hosts
    # `::` serves IPv4 too, unless another listener has an IPv4 address.
    return ANY_IPV4 in hosts or ("::" in hosts and all(":" in host for host in hosts))


async def _send(request: Request, target: Address, body: bytes) -> int | None:
    """Send a copy of `request` to `target`. Return the status, or None if that fails."""
    # Imported lazily: an agent whose clients are all local never forwards.
    import aiohttp
    from yarl import URL

    names = "authorization", "content-type"
    headers = {name: request.headers[name] for name in names if name in request.headers}
    path, _, query = origin_form(request.target).partition("?")
    try:
        async with aiohttp.request(
            request.method,
            URL.build(
                scheme="http", authority=str(target), path=path, query_string=query, encoded=True
            ),
            data=body,
            headers=headers | {FORWARDED_HEADER: "true"},
            allow_redirects=False,
        ) as response:
            return response.status
    except (aiohttp.ClientError, ValueError) as error:  # ValueError: an invalid header value.
        logger.debug("cannot forward a write to %s: %s", target, error)
        return None
