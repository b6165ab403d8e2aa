"""Requests leaf certificate signatures from any reachable server."""

from typing import Final, Protocol

import msgspec

from svcmesh.acl.server_sync import ServerSync
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.records import Leaf
from svcmesh.mesh.serving import MeshEndpoint, SignLeaf
from svcmesh.mesh.state import MeshUnknownError
from svcmesh.net.rpc import Address, ask_any
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

SIGN_S: Final = 10.0

_LEAF: Final = msgspec.msgpack.Decoder(Leaf)


class Signer(Protocol):
    """The interface for getting leaf certificates signed."""

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        """Return a signed leaf certificate for a service's key.

        Args:
            service: The service name.
            key: The PEM private key, which never leaves this agent.
            token: The ACL token that authorizes the request.
            is_for_root: Whether the only reason for the request is a CA rotation.

        Raises:
            RpcError: With the code `REFUSED`, if the token lacks permission.
            SvcmeshError: No server can sign now.
        """


class OwnServers:
    """A `Signer` that uses the svcmesh servers, or signs locally on a server."""

    def __init__(self, offer: MeshEndpoint | None, servers: ServerSync) -> None:
        """`offer` is the local endpoint on a server, and None on a client agent."""
        self._offer, self._servers = offer, servers

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        """Sign locally, or try the live servers in random order; see `Signer.sign`."""
        from svcmesh.mesh.certificates import public_key

        public = public_key(key)
        if self._offer is not None:
            return _read(await self._offer.sign(service, public))
        TOKEN.set(token or ANONYMOUS)
        request = SignLeaf(service, public, is_for_root)
        if not (servers := [*self._servers.alive()]):
            raise MeshUnknownError("no server is alive")
        self._servers.rng.shuffle(servers)
        calls = self._servers.calls

        async def ask(server: Address) -> Leaf:
            return _read(await calls.call(server, request, timeout_s=SIGN_S))

        return await ask_any(calls, servers, ask)


def _read(answer: bytes) -> Leaf:
    try:
        return _LEAF.decode(answer)
    except msgspec.DecodeError as error:
        raise SvcmeshError(f"a server returned an invalid leaf certificate: {error}") from None
