"""Consul's servers as whoever moves the store asks them: each by its name, as the operator."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from random import Random
from typing import Any, Final

import msgspec
from msgspec import Struct

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.rules import parse_policy
from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.blocking import index_of
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.migration.coexistence.server import CONNECT_S
from svcmesh.migration.coexistence.servers import ConsulReplacedError, ConsulServers
from svcmesh.migration.host.protections import Protection, consul_protections
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import OutgoingTlsPolicy

READ: Final = (Resource.KEY, Resource.NODE, Resource.SERVICE, Resource.SESSION)
"""Of these lists leave out what a token may not read, and do not say so."""
NEEDED: Final = "moving the store takes one that may do everything, in CONSUL_HTTP_TOKEN or -token"

LONG_S: Final = 600.0
"""A snapshot of a large store takes Consul a minute."""


class ConsulError(SvcmeshError):
    """Consul refuses, or answers with something else."""


class NoAccessControlError(ConsulError):
    """It is turned off there."""


class Read(Struct, frozen=True):
    """What a server of Consul's has answered to a read."""

    value: Any
    """None: there is nothing."""
    index: int


class Peer(Struct, frozen=True):
    """A server of Consul's, by its own list."""

    node: str
    id: str
    address: str
    """Of its Raft."""
    is_leader: bool
    is_voter: bool


class ConsulCluster:
    """From `look` to `close`."""

    def __init__(
        self,
        addresses: Collection[ConsulAddress],
        *,
        rules: Callable[[], OutgoingTlsPolicy],
        datacenter: str,
        token: str,
    ) -> None:
        """`rules` say how those are asked that have TLS, and `token` is the operator's."""
        self._token, self._datacenter = token, datacenter
        self._addresses = {
            ConsulServers(
                [address], Random(), rules=rules, datacenter=datacenter, is_needed=lambda: False
            ): address
            for address in addresses
        }
        self._by_node: Mapping[str, ConsulServers] = {}
        self.peers: list[Peer] = []

    def close(self) -> None:
        """Hang up."""
        for server in self._addresses:
            server.close()

    @property
    def nodes(self) -> Collection[str]:
        """Servers that answer where we were told to ask."""
        return self._by_node.keys()

    @property
    def leader(self) -> str:
        """The node of the one that led at the last look.

        Raises:
            ConsulError: Nobody did, or we are not told where it answers.
        """
        leader = next((one for one in self.peers if one.is_leader), None)
        if leader is None:
            raise ConsulError("Consul's servers have no leader")
        if leader.node not in self._by_node:
            raise ConsulError(
                f"{leader.node} leads Consul's servers, and none of consul.servers is it, or it "
                "does not answer there"
            )
        return leader.node

    async def leaders(self) -> list[bool | BaseException]:
        """Whether each server knows a leader, whatever our token may do, or why it says nothing."""
        asked = (one.have_leader() for one in self._addresses)
        return await asyncio.gather(*asked, return_exceptions=True)

    async def has_leader(self) -> bool:
        """Whether any of its servers knows one.

        Raises:
            ConsulError: None of them says so, but one says nothing, and may run.
        """
        said = await self.leaders()
        if True in said:
            return True
        for found, address in zip(said, self._addresses.values(), strict=True):
            if not (isinstance(found, bool | ConsulReplacedError) or await _refuses(address)):
                raise ConsulError(f"{address} does not say it: {found}")
        return False

    async def look(self) -> None:
        """See who is there.

        Raises:
            ConsulError: Nobody answers, or the token may not read everything.
        """
        found = await asyncio.gather(
            *(self._name(one) for one in self._addresses), return_exceptions=True
        )
        named = zip(found, self._addresses, strict=True)
        self._by_node = {name: one for name, one in named if isinstance(name, str) and name}
        if not self._by_node:
            why = next((str(one) for one in found if isinstance(one, SvcmeshError)), "")
            raise ConsulError(f"none of Consul's servers answers: {why or 'svcmesh is there'}")
        await self.look_who_leads()
        check_reads_all(await self._rights())

    async def _rights(self) -> Authorizer:
        """What our token may do by its policies."""
        try:
            holders = [(await self.get("/v1/acl/token/self")).value]
        except NoAccessControlError:
            return EVERYTHING
        roles = [one["ID"] for one in holders[0].get("Roles") or ()]
        holders += [(await self.get(f"/v1/acl/role/{id_}")).value for id_ in roles]
        ids = {one["ID"] for holder in holders for one in holder.get("Policies") or ()}
        rules = list[Rule]()
        for id_ in sorted(ids):
            policy = (await self.get(f"/v1/acl/policy/{id_}")).value
            if self._datacenter in (policy.get("Datacenters") or [self._datacenter]):
                rules += parse_policy(policy["Rules"]).rules
        return Authorizer(rules)

    async def look_who_leads(self) -> None:
        """See who leads again.

        Raises:
            ConsulError: Nobody says.
        """
        listed = (await self.get("/v1/operator/raft/configuration")).value
        self.peers = [
            Peer(one["Node"], one["ID"], one["Address"], one["Leader"], one["Voter"])
            for one in listed["Servers"]
        ]

    async def _name(self, server: ConsulServers) -> str:
        """The name of its node; empty: it is no agent of Consul's any more."""
        try:
            response = await self._ask(server, "/v1/agent/self")
        except ConsulReplacedError:
            return ""
        return str(self._read(response).value["Config"]["NodeName"])

    async def has_ended(self, node: str) -> bool:
        """Whether a server that answered certainly runs no more.

        One that is silent may be cut off from us only, and go on with the others.
        """
        server = self._by_node[node]
        try:
            return not await self._name(server)
        except SvcmeshError:
            return await _refuses(self._addresses[server])

    async def last_term(self, node: str) -> int:
        """Of Raft's last entry that a server has: a later one is another leader's.

        Raises:
            ConsulError: It does not answer, or does not say.
        """
        itself = (await self.get("/v1/agent/self", at=node)).value
        try:
            return int(itself["Stats"]["raft"]["last_log_term"])
        except (KeyError, TypeError, ValueError):
            raise ConsulError(f"{node} does not say what its Raft has") from None

    async def protections(self) -> frozenset[Protection]:
        """Return the security settings of the Consul leader.

        Raises:
            ConsulError: The leader is unknown or does not respond.
        """
        itself = (await self.get("/v1/agent/self", at=self.leader)).value
        return consul_protections(itself.get("DebugConfig") or {})

    async def get(self, path: str, *flags: str, at: str = "") -> Read:
        """Ask the server of a node, or any; `flags` are parameters without a value.

        Raises:
            ConsulError: It refuses, or does not answer.
        """
        target = f"{path}?{'&'.join(flags)}" if flags else path
        return self._read(await self._ask(self._server(at), target))

    async def snapshot(self, *, at: str) -> bytes:
        """All that it has, as a file.

        Raises:
            ConsulError: It refuses, or does not answer.
        """
        response = await self._ask(self._server(at), "/v1/snapshot", waits_s=LONG_S)
        self._check(response)
        return response.body

    def _server(self, node: str) -> ConsulServers:
        if not node:
            return next(iter(self._by_node.values()))
        if node not in self._by_node:
            raise ConsulError(f"nobody says where {node} answers")
        return self._by_node[node]

    async def _ask(self, server: ConsulServers, target: str, *, waits_s: float = 0.0) -> Response:
        headers = {"X-Consul-Token": self._token} if self._token else {}
        try:
            return await server.ask(ConsulRequest("GET", target, headers, waits_s=waits_s))
        except ConsulReplacedError:
            raise
        except SvcmeshError as error:
            raise ConsulError(f"Consul does not answer: {error}") from error

    def _read(self, response: Response) -> Read:
        at = index_of(response)
        if response.status == 404:
            return Read(None, at)
        self._check(response)
        try:
            return Read(msgspec.json.decode(response.body), at)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ConsulError(f"Consul answers with something else: {error}") from error

    @staticmethod
    def _check(response: Response) -> None:
        if response.status == 403:
            raise ConsulError(f"Consul refuses the token: {NEEDED}")
        if response.status != 200:
            text = response.body.decode(errors="replace").strip()
            if response.status == 401:
                raise NoAccessControlError(text)
            raise ConsulError(f"Consul answers {response.status}: {text:.200}")


def check_reads_all(rights: Authorizer) -> None:
    """Go on if lists show the bearer of a token everything.

    Raises:
        ConsulError: They do not.
    """
    for resource in READ:
        if not rights.allows_tree(resource, AccessLevel.READ, ""):
            raise ConsulError(
                f"the token may not read every {resource}, and what is not shown to it would be "
                f"lost: {NEEDED}"
            )


async def _refuses(address: ConsulAddress) -> bool:
    """Whether nobody listens there."""
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(address.host, address.port)
    except ConnectionRefusedError:
        return True
    except (OSError, TimeoutError):
        return False
    writer.close()
    return False
