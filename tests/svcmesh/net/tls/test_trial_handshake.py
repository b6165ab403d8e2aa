"""A reload does not replace a working RPC certificate with one that peers would reject."""

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec.structs import replace

from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.net.tls.contexts import TlsMaterial
from tests.svcmesh.net.tls.certificates import make_certificate
from tests.svcmesh.net.tls.test_contexts import MUTUAL, SERVER, configured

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
    return folder


def settings(folder, name, hcl=MUTUAL, *, is_server=True, ca="ca"):
    found = tls_settings(configured(folder, name, hcl))
    profile = replace(found.internal_rpc, ca_file=f"{folder}/{ca}.pem")
    return replace(found, is_server=is_server, internal_rpc=profile)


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
        TlsMaterial(old).prepare(new)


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
    tls = TlsMaterial(old)
    assert tls.apply(new, tls.prepare(new))


def test_ca_rotation_works_only_in_the_documented_order(folder):
    both = b"".join((folder / f"{ca}.pem").read_bytes() for ca in ("ca", "other-ca"))
    (folder / "both.pem").write_bytes(both)
    tls = TlsMaterial(settings(folder, "good"))
    for name, ca in ("good", "both"), ("stranger", "both"), ("stranger", "other-ca"):
        with pytest.raises(ConfigError, match="unknown CA"):
            tls.prepare(settings(folder, "good", ca="other-ca"))
        step = settings(folder, name, ca=ca)
        assert tls.apply(step, tls.prepare(step))


def test_verification_is_not_enabled_with_a_certificate_that_fails_it(folder):
    with pytest.raises(ConfigError, match="unknown CA"):
        TlsMaterial(settings(folder, "stranger", "")).prepare(settings(folder, "stranger"))
