"""Has Consul's CA sign leaf certificates for private keys that never leave this host.

Consul's HTTP API only issues certificates with keys that it generated itself. This module therefore
uses RPC as Consul agents do: Consul's legacy msgpack encoding, on the port in the server's gossip
tags.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.records import Leaf
from svcmesh.mesh.state import MeshState
from svcmesh.migration.coexistence.consul_rpc import CALL_S, CALLS, connected
from svcmesh.net.rpc import ErrorCode, OutgoingTlsPolicy, RpcError

METHOD: Final = "ConnectCA.Sign"
RESPONSE_BYTES_MAX: Final = 1024 * 1024
READ_BYTES: Final = 65_536
ACL_ERRORS: Final = ("Permission denied", "ACL not found")


class ConsulAuthority:
    """A `svcmesh.mesh.signing.Signer` that sends signing requests to any alive Consul server."""

    def __init__(
        self,
        members: Callable[[], Iterable[Member]],
        rules: Callable[[], OutgoingTlsPolicy],
        known: MeshState,
        *,
        datacenter: str,
        domains: Iterable[str],
        rng: Random,
    ) -> None:
        """Create the signer without connecting.

        Args:
            members: Returns the Consul servers, including failed ones.
            rules: Returns the TLS policy for RPC connections.
            known: Provides the trust domain and the CA roots.
            datacenter: The local datacenter.
            domains: The DNS domains for the names in certificates.
            rng: Chooses the order in which servers are tried.
        """
        self._members, self._rules, self._known = members, rules, known
        self._datacenter, self._domains, self._rng = datacenter, tuple(domains), rng

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        """Request a leaf certificate for `service` and `key` from Consul's CA."""
        from svcmesh.mesh.certificates import read_leaf, request_leaf

        authority = (await self._known.use()).authority
        if authority is None:
            raise SvcmeshError("the Consul cluster has no certificate authority")
        uri = authority.uri_of(self._datacenter, service)
        request = {
            "Datacenter": self._datacenter,
            "CSR": request_leaf(
                uri, service, key, datacenter=self._datacenter, domains=self._domains
            ),
            "Token": token,
        }
        response = await self._call(METHOD, request)
        chain = response.get(b"CertPEM")
        if not isinstance(chain, bytes):
            raise SvcmeshError("Consul's response to the signing request has no certificate")
        return read_leaf(chain.decode("ascii", "replace"), authority.roots[0].id)

    async def _call(self, method: str, body: Mapping[str, str]) -> Mapping[bytes, Any]:
        servers = [member for member in self._members() if member.status is MemberStatus.ALIVE]
        self._rng.shuffle(servers)
        reason = SvcmeshError("cannot sign a certificate: no Consul server is alive")
        for server in servers:
            try:
                async with asyncio.timeout(CALL_S):
                    return await self._call_one(server, method, body)
            except RpcError:
                raise
            except (OSError, TimeoutError, SvcmeshError) as error:
                reason = SvcmeshError(f"{server.name}: {str(error) or 'timed out'}")
        raise reason

    async def _call_one(
        self, server: Member, method: str, body: Mapping[str, str]
    ) -> Mapping[bytes, Any]:
        import msgpack  # imported lazily because only hosts with certificates need it

        rules = self._rules()
        port = server.tags.get("port", "")
        if not port.isdecimal():
            raise SvcmeshError("the Consul server advertises no RPC port in its gossip tags")
        async with connected(server.address.host, int(port), rules, self._datacenter) as (
            reader,
            writer,
        ):
            head = {"ServiceMethod": method, "Seq": 1}
            writer.write(CALLS + msgpack.packb(head) + msgpack.packb(body))
            return await _read_response(reader)


async def _read_response(reader: asyncio.StreamReader) -> Mapping[bytes, Any]:
    """Read an RPC response and return its body.

    Raises:
        RpcError: Consul denied the request because of ACLs.
        SvcmeshError: Consul returned another error, or the response is incomplete or malformed.
    """
    import msgpack

    unpacker = msgpack.Unpacker(raw=True, strict_map_key=False, max_buffer_size=RESPONSE_BYTES_MAX)
    found = list[Any]()
    try:
        while len(found) < 2:
            data = await reader.read(READ_BYTES)
            if not data:
                raise SvcmeshError("connection closed by the server")
            unpacker.feed(data)
            found.extend(unpacker)
        header, body = found[:2]
        error_text = header[b"Error"].decode("utf-8", "replace")
    except (ValueError, TypeError, LookupError, AttributeError, msgpack.UnpackException) as error:
        raise SvcmeshError(f"malformed RPC response: {error!r}") from error
    if error_text:
        is_denied = any(text in error_text for text in ACL_ERRORS)
        raise RpcError(ErrorCode.REFUSED, error_text) if is_denied else SvcmeshError(error_text)
    if not isinstance(body, dict):
        raise SvcmeshError("RPC response has no body")
    return body
