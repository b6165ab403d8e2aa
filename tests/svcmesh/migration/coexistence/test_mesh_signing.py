"""Certificate signing by Consul's CA. The fake server mimics recorded Consul 1.8.7 responses."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from gossip.serf.events import Member, MemberStatus
from gossip.types import Address, Incarnation, MemberName
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.certificates import make_authority, make_key, public_key, sign_leaf
from svcmesh.mesh.records import SETTINGS, Leaf
from svcmesh.migration.coexistence.mesh_signing import METHOD, ConsulAuthority
from svcmesh.net.rpc import OutgoingTlsPolicy, RpcError

NOW = 1_800_000_000.0
AUTHORITY = make_authority(dict(SETTINGS), now_utc=NOW)

Answer = Callable[[dict[str, Any]], tuple[str, object]]


def signed(asked: dict[str, Any]) -> tuple[str, object]:
    """Sign a request as Consul does, using its names and public key."""
    request = x509.load_pem_x509_csr(asked["CSR"].encode())
    names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    assert uri == AUTHORITY.uri_of("dc1", "web")
    assert names.get_values_for_type(x509.DNSName)[0] == "web.service.consul"
    key = request.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    leaf = sign_leaf(
        AUTHORITY, "web", key, datacenter="dc1", domains=[], life_s=259200.0, now_utc=NOW
    )
    return "", {"CertPEM": leaf.chain.encode(), "ValidAfter": b"\x01\x00\xff"}


@asynccontextmanager
async def server(answer: Answer, name: str = "s1") -> AsyncIterator[Member]:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readexactly(1) == b"\x00"
        unpacker, found = msgpack.Unpacker(), list[Any]()
        while len(found) < 2:
            unpacker.feed(await reader.read(4096))
            found.extend(unpacker)
        head, body = found
        assert head == {"ServiceMethod": METHOD, "Seq": 1}
        error, value = answer(body)
        header = {"Error": error, "Seq": 1, "ServiceMethod": METHOD}
        # Legacy msgpack encodes strings and bytes alike.
        packed = msgpack.packb(header) + msgpack.packb(value, use_bin_type=False)
        for at in range(0, len(packed), 100):
            writer.write(packed[at : at + 100])
            await writer.drain()
        await reader.read()
        writer.close()

    listening = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = listening.sockets[0].getsockname()[1]
    try:
        yield member(name, port)
    finally:
        listening.close()


def member(name: str, port: int) -> Member:
    return Member(
        MemberName(name), Address("127.0.0.1", 8301), {"port": str(port)}, MemberStatus.ALIVE,
        Incarnation(0), b"",
    )  # fmt: skip


async def request_leaf(key: str, *servers: Member) -> Leaf:
    async def use() -> object:
        return SimpleNamespace(authority=AUTHORITY)

    known: Any = SimpleNamespace(use=use)
    authority = ConsulAuthority(
        lambda: servers,
        OutgoingTlsPolicy,
        known,
        datacenter="dc1",
        domains=["consul"],
        rng=Random(1),
    )
    return await authority.sign("web", key, "secret", is_for_root=False)


async def test_certificate_matches_the_key_which_is_never_sent() -> None:
    key, asked = make_key(), list[dict[str, Any]]()

    def answer(body: dict[str, Any]) -> tuple[str, object]:
        asked.append(body)
        return signed(body)

    async with server(answer) as one:
        leaf = await request_leaf(key, one)
    certificate = x509.load_pem_x509_certificate(leaf.chain.encode())
    public = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    assert public == public_key(key)
    assert leaf.root_id == AUTHORITY.roots[0].id
    assert leaf.ends_s_utc - leaf.begins_s_utc == 259200
    assert "PRIVATE" not in str(asked)
    assert asked[0]["Token"] == "secret"


@pytest.mark.parametrize("text", ["Permission denied", "rpc error making call: ACL not found"])
async def test_acl_errors_are_reported_as_denials(text: str) -> None:
    async with server(lambda _: (text, {})) as one:
        with pytest.raises(RpcError) as caught:
            await request_leaf(make_key(), one)
    assert caught.value.code == "refused"


async def test_signing_fails_over_to_the_next_server() -> None:
    gone = member("gone", 1)
    async with server(signed) as one, server(lambda _: ("No cluster leader", {}), "busy") as busy:
        for _ in range(3):
            assert (await request_leaf(make_key(), gone, busy, one)).chain
        with pytest.raises(SvcmeshError, match=r"busy: No cluster leader|gone: "):
            await request_leaf(make_key(), gone, busy)
