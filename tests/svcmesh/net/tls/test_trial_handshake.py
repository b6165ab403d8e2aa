"""A reload does not replace a working RPC certificate with one that peers would reject."""

import asyncio
from contextlib import AsyncExitStack, nullcontext

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec.structs import replace

from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.net.rpc import pool
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.net.tls.reload_check import check_reload
from tests.svcmesh.net.tls.agents import MUTUAL, SERVER, called, configured
from tests.svcmesh.net.tls.certificates import make_certificate

OUTGOING = "verify_outgoing = true"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    for ca in "ca", "other-ca":
        make_certificate(folder, ca)
    for name, options in {
        "good": {},
        "renewed": {},
        "expired": {"days": (-2, -1)},
        "early": {"days": (1, 2)},
        "stranger": {"issuer": "other-ca"},
        "misnamed": {"names": ("client.dc1.consul",)},
        "server-only": {"extensions": [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])]},
        "client-only": {"extensions": [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])]},
        "mesh": {"names": (SERVER, "spiffe://11111111-2222-4333-8444-555555555555.consul")},
    }.items():
        make_certificate(folder, name, **{"issuer": "ca", "names": (SERVER,), **options})
    both = b"".join((folder / f"{ca}.pem").read_bytes() for ca in ("ca", "other-ca"))
    (folder / "both.pem").write_bytes(both)
    return folder


def settings(folder, name, hcl=MUTUAL, *, is_server=True, ca="ca"):
    found = tls_settings(configured(folder, name, hcl))
    profile = replace(found.internal_rpc, ca_file=f"{folder}/{ca}.pem")
    return replace(found, is_server=is_server, internal_rpc=profile)


def reload(tls, new, servers=(), *, uses_cert_file=True):
    """Check and apply `new`. `servers` has each server's settings, or None if it is down."""

    async def main():
        prepared, addresses = tls.prepare(new), []
        async with AsyncExitStack() as stack:
            for one in servers:
                server, _, to = await stack.enter_async_context(
                    called(TlsMaterial(one or new), tls)
                )
                addresses.append(to)
                if one is None:
                    await server.close()
            await check_reload(tls, new, prepared, addresses, uses_cert_file=uses_cert_file)
        return tls.apply(new, prepared)

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("is_server", "hcl", "name", "reason"),
    [
        (True, MUTUAL, "expired", "has expired"),
        (True, MUTUAL, "early", "not valid yet"),
        (True, OUTGOING, "stranger", "unknown CA"),
        (True, MUTUAL, "misnamed", f"not for .*{SERVER}"),
        (True, MUTUAL, "server-only", "not for this purpose"),
        (True, OUTGOING, "client-only", "not for this purpose"),
        (True, MUTUAL, "mesh", "mesh CA"),
        (False, MUTUAL, "server-only", "not for this purpose"),
        (False, OUTGOING, "stranger", "unknown CA"),
    ],
)
def test_working_certificate_is_not_replaced(folder, is_server, hcl, name, reason):
    old, new = (settings(folder, one, hcl, is_server=is_server) for one in ("good", name))
    with pytest.raises(ConfigError, match=f"cert_file: .*{name}.pem: .*{reason}"):
        reload(TlsMaterial(old), new)


@pytest.mark.parametrize(
    ("is_server", "hcl", "before", "after"),
    [
        (True, MUTUAL, "good", "renewed"),
        (True, MUTUAL, "expired", "stranger"),
        (True, OUTGOING, "good", "server-only"),
        (True, OUTGOING, "good", "misnamed"),
        (True, "", "good", "stranger"),
        (False, OUTGOING, "", "stranger"),
        (False, MUTUAL, "good", "client-only"),
        (False, MUTUAL, "good", "misnamed"),
    ],
)
def test_reload_is_accepted(folder, is_server, hcl, before, after):
    old, new = (settings(folder, one, hcl, is_server=is_server) for one in (before, after))
    assert reload(TlsMaterial(old), new)


def test_ca_rotation_works_only_in_the_documented_order(folder):
    tls = TlsMaterial(settings(folder, "good"))
    for name, ca in ("good", "both"), ("stranger", "both"), ("stranger", "other-ca"):
        with pytest.raises(ConfigError, match="unknown CA"):
            reload(tls, settings(folder, "good", ca="other-ca"))
        step = settings(folder, name, ca=ca)
        assert reload(tls, step)


def test_verification_is_not_enabled_with_a_certificate_that_fails_it(folder):
    with pytest.raises(ConfigError, match="unknown CA"):
        reload(TlsMaterial(settings(folder, "stranger", "")), settings(folder, "stranger"))


@pytest.mark.parametrize(
    ("servers", "before", "after", "ca", "error"),
    [
        ("open open", "good", "server-only", "ca", ""),
        ("open", "good", "stranger", "ca", ""),
        ("open", "plaintext", "stranger", "ca", ""),
        ("trusts-both", "good", "stranger", "ca", ""),
        ("verifies", "auto_encrypt", "server-only", "ca", ""),
        ("verifies", "expired", "renewed", "ca", ""),
        ("verifies", "expired", "stranger", "ca", ""),
        ("verifies down", "good", "renewed", "ca", ""),
        ("down", "expired", "renewed", "ca", ""),
        ("verifies", "good", "server-only", "ca", "not for this purpose"),
        ("verifies", "good", "stranger", "both", "the servers reject"),
        ("verifies down", "good", "stranger", "both", "the servers reject"),
        ("open verifies", "good", "stranger", "ca", "unknown CA"),
        ("open down", "good", "stranger", "ca", "unknown CA"),
        ("open", "good", "good", "other-ca", "unknown CA"),
        ("verifies", "auto_encrypt", "good", "other-ca", "unknown CA"),
        ("open", "beside Consul", "stranger", "ca", "unknown CA"),
    ],
)
def test_client_agent_asks_the_servers(folder, monkeypatch, servers, before, after, ca, error):
    monkeypatch.setattr(pool, "DIAL_TIMEOUT_S", 30)
    kinds = {
        "open": settings(folder, "good", OUTGOING),
        "verifies": settings(folder, "good"),
        "trusts-both": settings(folder, "good", ca="both"),
        "down": None,
    }
    name = "expired" if before == "expired" else "good"
    old = settings(folder, name, "" if before == "plaintext" else OUTGOING, is_server=False)
    new = settings(folder, after, OUTGOING, is_server=False, ca=ca)
    new = replace(new, calls_consul=before == "beside Consul")
    running = [kinds[kind] for kind in servers.split()]

    with pytest.raises(ConfigError, match=error) if error else nullcontext():
        assert reload(TlsMaterial(old), new, running, uses_cert_file=before != "auto_encrypt")


def test_server_is_not_excused_by_peers_that_verify_no_client(folder):
    old, new = (settings(folder, name, OUTGOING) for name in ("good", "stranger"))
    with pytest.raises(ConfigError, match="unknown CA"):
        reload(TlsMaterial(old), new, [old])


def test_reload_waits_for_a_certificate_whose_issuer_has_a_fast_clock(folder):
    make_certificate(folder, "ahead", issuer="ca", names=(SERVER,), days=(1.5 / 86_400, 1))
    assert reload(TlsMaterial(settings(folder, "good")), settings(folder, "ahead"))
