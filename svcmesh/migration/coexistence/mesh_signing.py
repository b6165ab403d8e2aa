"""Consul's authority, as long as its store counts: it signs for keys that never leave this host.

Its HTTP API only gives certificates with keys that it has made itself. So Consul's servers are
called as its own agents do it: messages of its old msgpack, at the port that they tell in gossip.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.records import Leaf
from svcmesh.mesh.signing import REFUSED
from svcmesh.mesh.state import MeshState
from svcmesh.migration.coexistence.consul_rpc import CALL_S, CALLS, connected
from svcmesh.net.rpc import OutgoingTlsPolicy, RpcError

METHOD: Final = "ConnectCA.Sign"
ANSWER_BYTES_MAX: Final = 1024 * 1024
READ_BYTES: Final = 65_536
REFUSALS: Final = ("Permission denied", "ACL not found")


class ConsulAuthority:
    """Has any of Consul's servers sign; see `svcmesh.mesh.signing.Signer`."""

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
        """Begin.

        Args:
            members: Consul's servers, failed ones included.
            rules: How they are called.
            known: The trust domain and the roots.
            datacenter: Ours.
            domains: Those of DNS.
            rng: Chooses whom we ask.
        """
        self._members, self._rules, self._known = members, rules, known
        self._datacenter, self._domains, self._rng = datacenter, tuple(domains), rng

    async def sign(self, service: str, key: str, token: str, *, is_for_root: bool) -> Leaf:
        """See `Signer`."""
        from svcmesh.mesh.certificates import read_leaf, request_leaf

        authority = (await self._known.use()).authority
        if authority is None:
            raise SvcmeshError("Consul's servers have no certificate authority")
        uri = authority.uri_of(self._datacenter, service)
        asked = {
            "Datacenter": self._datacenter,
            "CSR": request_leaf(
                uri, service, key, datacenter=self._datacenter, domains=self._domains
            ),
            "Token": token,
        }
        answer = await self._call(METHOD, asked)
        chain = answer.get(b"CertPEM")
        if not isinstance(chain, bytes):
            raise SvcmeshError("Consul's servers have signed no certificate")
        return read_leaf(chain.decode("ascii", "replace"), authority.roots[0].id)

    async def _call(self, method: str, body: Mapping[str, str]) -> Mapping[bytes, Any]:
        servers = [one for one in self._members() if one.status is MemberStatus.ALIVE]
        self._rng.shuffle(servers)
        why = SvcmeshError("no server of Consul's is alive")
        for server in servers:
            try:
                async with asyncio.timeout(CALL_S):
                    return await self._call_one(server, method, body)
            except RpcError:
                raise
            except (OSError, TimeoutError, SvcmeshError) as error:
                why = SvcmeshError(f"{server.name}: {str(error) or 'it does not answer'}")
        raise why

    async def _call_one(
        self, server: Member, method: str, body: Mapping[str, str]
    ) -> Mapping[bytes, Any]:
        import msgpack  # as all that only hosts with certificates need

        rules = self._rules()
        port = server.tags.get("port", "")
        if not port.isdecimal():
            raise SvcmeshError("it does not tell where it is called")
        async with connected(server.address.host, int(port), rules, self._datacenter) as (
            reader,
            writer,
        ):
            head = {"ServiceMethod": method, "Seq": 1}
            writer.write(CALLS + msgpack.packb(head) + msgpack.packb(body))
            return await _read_answer(reader)


async def _read_answer(reader: asyncio.StreamReader) -> Mapping[bytes, Any]:
    """The body that follows the head of an answer.

    Raises:
        RpcError: The server refuses.
        SvcmeshError: It answers with something else.
    """
    import msgpack

    unpacker = msgpack.Unpacker(raw=True, strict_map_key=False, max_buffer_size=ANSWER_BYTES_MAX)
    found = list[Any]()
    try:
        while len(found) < 2:
            data = await reader.read(READ_BYTES)
            if not data:
                raise SvcmeshError("it hung up")
            unpacker.feed(data)
            found.extend(unpacker)
        head, body = found[:2]
        refusal = head[b"Error"].decode("utf-8", "replace")
    except (ValueError, TypeError, LookupError, AttributeError, msgpack.UnpackException) as error:
        raise SvcmeshError(f"its answer makes no sense: {error!r}") from error
    if refusal:
        is_final = any(one in refusal for one in REFUSALS)
        raise RpcError(REFUSED, refusal) if is_final else SvcmeshError(refusal)
    if not isinstance(body, dict):
        raise SvcmeshError("its answer has no body")
    return body
