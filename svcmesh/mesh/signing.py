"""Who signs the certificates of services: any server that answers."""

from typing import Final, Protocol

import msgspec

from svcmesh.acl.server_sync import ServerSync
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.records import Leaf
from svcmesh.mesh.serving import SIGN, MeshEndpoint
from svcmesh.mesh.state import MeshUnknownError
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.token_context import TOKEN

SIGN_S: Final = 10.0
REFUSED: Final = "refused"
"""The code of an `RpcError`: the token has no right to the certificate any more."""

_LEAF: Final = msgspec.msgpack.Decoder(Leaf)


class Signer(Protocol):
    """Has certificates signed."""

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        """Sign for the private key that a service has.

        Args:
            service: Its name.
            key: In PEM. It stays here.
            token: By whose right.
            is_for_root: Whether that is done only because there is another root.

        Raises:
            RpcError: With `REFUSED`: the token has no such right.
            SvcmeshError: Nobody signs now.
        """


class OwnServers:
    """Has our servers sign; one of them does it itself."""

    def __init__(self, offer: MeshEndpoint | None, servers: ServerSync) -> None:
        """`offer` is there on a server."""
        self._offer, self._servers = offer, servers

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        """See `Signer`."""
        from svcmesh.mesh.certificates import public_key

        public = public_key(key)
        if self._offer is not None:
            return _read(await self._offer.sign(service, public))
        TOKEN.set(token or None)
        servers = [*self._servers.alive()]
        self._servers.rng.shuffle(servers)
        why: SvcmeshError = MeshUnknownError("no server is alive")
        for server in servers:
            try:
                return _read(
                    await self._servers.calls.call(
                        server, SIGN, [service, public, is_for_root], timeout_s=SIGN_S
                    )
                )
            except SvcmeshError as error:
                why = error
                if isinstance(error, RpcError) and error.code == REFUSED:
                    break
        raise why


def _read(answer: Body) -> Leaf:
    try:
        return _LEAF.decode(answer)
    except (TypeError, msgspec.DecodeError) as error:
        raise SvcmeshError(f"a server has signed no certificate: {error}") from None
