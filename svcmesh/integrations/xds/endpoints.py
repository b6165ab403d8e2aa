"""The endpoints of the services that clients follow, as messages.

They are packed once for each change, however many clients there are, and in turns with all else:
nothing waits for a service of ten thousand instances or for its thousand clients. Who the instances
are is found by `instances.py`.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Generator
from itertools import count
from time import thread_time
from typing import Final

from dnsserver import records
from dnsserver.addresses import spell_address
from dnsserver.labels import encode_name, split_labels
from dnsserver.names import InnerName, Name, QueryName, ServiceName, parse_name
from dnsserver.zones import Zones
from svcmesh.acl.resolver import UnknownTokenError
from svcmesh.catalog.view.view import CatalogView
from svcmesh.config import AgentConfig
from svcmesh.errors import SvcmeshError
from svcmesh.integrations.xds.calls import RESOURCE_EXHAUSTED, CallError
from svcmesh.integrations.xds.instances import TOKEN_S, Found, Instances
from svcmesh.integrations.xds.messages import ENDPOINTS, assignment, endpoint, locality, response
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.time_slicing import in_turns

logger = logging.getLogger("agent.xds")

BURST_S: Final = 0.02
"""After a change, others are waited for so long."""
PAUSE_SHARE: Final = 4.0
"""Between two publications, at least so many times the processor time of one: a very large service
that never rests must not take the whole processor."""
RETRY_S: Final = 1.0
"""While nobody can say who the instances are."""
FOLLOWED_MAX: Final = 16_384
"""Names that all clients together may follow."""

_NAME: Final = re.compile(r"[A-Za-z0-9._-]+")


class Followed:
    """One name that clients follow, and what they are told of it."""

    keeping: asyncio.Task[None]
    """Keeps it up to date."""

    def __init__(self, name: str, of: ServiceName | QueryName, token: str) -> None:
        self.name, self.of = name, of
        self.token = token
        """By which it is followed; empty: the agent's default one."""
        self.packed = b""
        """The endpoints; empty until they are known."""
        self.response = b""
        """The message that tells clients of them."""
        self.left_out: set[str] = set()
        """Instances that cannot be endpoints; each is logged when it comes."""
        self.followers: dict[Callable[[Followed], None], None] = {}
        self.has_changed = asyncio.Event()


class ServiceEndpoints:
    """All that clients follow."""

    def __init__(self, config: AgentConfig, view: CatalogView, instances: Instances) -> None:
        """`view` tells of changes."""
        self._view, self._instances = view, instances
        self._zones = Zones(config.dns_server_config())
        self._followed: dict[tuple[str, str], Followed] = {}
        """By name and token."""
        self._versions = count(1)
        self._tasks = BackgroundTasks()
        instances.listen(self._look_again)

    async def close(self) -> None:
        """Follow nothing more."""
        await self._tasks.end()

    def reconfigure(self, config: AgentConfig) -> None:
        """Choose anew what is left out."""
        self._instances.only_passing = config.dns.only_passing
        self._look_again()

    def service(self, name: str) -> ServiceName | None:
        """Read a name as DNS does, where `service` and the domain may be left out.

        None: it is none of a service.
        """
        found = self._parse(name)
        return found if isinstance(found, ServiceName) else None

    def _parse(self, name: str) -> Name | None:
        wire = encode_name(name.lower())
        if wire is None or not _NAME.fullmatch(name):
            return None
        labels = split_labels(wire)
        if (zone := self._zones.find(labels)) is not None:
            labels = labels[: -len(zone.labels)]
        found = parse_name(labels, records.SRV)
        if found is None or isinstance(found, InnerName):
            found = parse_name((*labels, b"service"), records.SRV)
        return found

    def follow(
        self, name: str, tell: Callable[[Followed], None], token: str = ""
    ) -> Followed | None:
        """Have `tell` called with every change, from now on; None: there is no such name.

        `token` says what may be seen; empty: the agent's default one.

        Raises:
            CallError: Clients follow too many already.
        """
        followed = self._followed.get((name, token))
        if followed is None:
            found = self._parse(name)
            if not isinstance(found, ServiceName | QueryName):
                return None
            if len(self._followed) >= FOLLOWED_MAX:
                text = f"all clients together can follow {FOLLOWED_MAX} services"
                raise CallError(RESOURCE_EXHAUSTED, text, bound="followed")
            followed = self._followed[name, token] = Followed(name, found, token)
            followed.keeping = self._tasks.spawn(self._keep(followed))
        followed.followers[tell] = None
        return followed

    def leave(self, followed: Followed, tell: Callable[[Followed], None]) -> None:
        """Call it no more."""
        followed.followers.pop(tell, None)
        if not followed.followers:
            del self._followed[followed.name, followed.token]
            followed.keeping.cancel()

    def _look_again(self) -> None:
        for followed in self._followed.values():
            followed.has_changed.set()

    async def _keep(self, followed: Followed) -> None:
        """Pack and tell, and again after every change, until cancelled."""
        clock, index, rested_at = asyncio.get_running_loop().time, 0, 0.0
        is_noted = False
        while True:
            followed.has_changed.clear()
            watch = self._view.watch(self._instances.topics(followed.of), followed.has_changed.set)
            try:
                found = await self._instances.find(followed.of, followed.token, index)
                index, began_s = found.index, thread_time()
                await self._publish(followed, await in_turns(_pack(followed, found)))
                # By the clock on the wall, a busy host would make every change wait longer still.
                rested_at = clock() + PAUSE_SHARE * (thread_time() - began_s)
                await self._wait_for_change(followed, found)
            except SvcmeshError as error:
                # Without an answer, the last one stays. A token may not be known everywhere yet.
                logger.debug("%s: %s", followed.name, error)
                if isinstance(error, UnknownTokenError) and not is_noted:
                    is_noted = True
                    self._instances.note_unknown(followed.name, error)
                await is_set_within(followed.has_changed, RETRY_S)
            finally:
                self._view.cancel_watch(watch)
            await asyncio.sleep(max(BURST_S, rested_at - clock()))

    async def _wait_for_change(self, followed: Followed, found: Found) -> None:
        """Return when something else may have to be told."""
        if found.again_s is not None or not followed.token:
            await is_set_within(followed.has_changed, found.again_s)
            return
        # Nobody says when a token may do something else.
        while not await is_set_within(followed.has_changed, TOKEN_S):
            if await self._instances.rights(followed.token) is not found.rights:
                return

    async def _publish(self, followed: Followed, packed: bytes) -> None:
        if packed != followed.packed:
            followed.packed = packed
            followed.response = response(ENDPOINTS, (packed,), version=next(self._versions))
            await in_turns(_tell(followed))


def _pack(followed: Followed, found: Found) -> Generator[None, None, bytes]:
    """Write the message. Its readers refuse all of it for one endpoint that is odd."""
    endpoints: dict[tuple[str, int], tuple[int, bytes]] = {}
    # By address and port, since none may be there twice; with the weight, the greatest.
    left_out = set[str]()
    for one in found.instances:
        yield
        if one is None:
            continue
        instance, address, port, weight = one
        spelled = spell_address(address)
        if spelled is None or not 0 < port <= PORT_MAX:
            left_out.add(f"{instance} at {join_host_port(address, port)}")
            continue
        known = endpoints.get((spelled, port))
        if known is None or known[0] < weight:
            endpoints[spelled, port] = weight, endpoint(spelled, port, weight)
    if news := sorted(left_out - followed.left_out):
        why = "xDS takes IP addresses with ports only"
        logger.warning("%s: left out, since %s: %.500s", followed.name, why, ", ".join(news))
    followed.left_out = left_out
    packed = (one for _, one in endpoints.values())
    return assignment(followed.name, locality(found.datacenter), packed)


def _tell(followed: Followed) -> Generator[None, None, None]:
    for tell in [*followed.followers]:
        if tell in followed.followers:
            tell(followed)
        yield
