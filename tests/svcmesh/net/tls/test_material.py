"""What each TLS setting changes by itself, and what an agent reports about its certificates."""

import ssl
import sys
from math import inf

import pytest
from msgspec.structs import replace

from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.net.tls.client import ClientContext
from svcmesh.net.tls.contexts import RpcStatus, TlsMaterial
from tests.svcmesh.api.fakes import DEFAULT_CONFIG
from tests.svcmesh.net.tls.agents import SERVER
from tests.svcmesh.net.tls.certificates import make_certificate
from tests.svcmesh.net.tls.handshakes import connect

DEFAULTS = tls_settings(DEFAULT_CONFIG)


@pytest.fixture(scope="module")
def profile(tmp_path_factory):
    """A function that returns the profile with the named certificate."""
    folder = tmp_path_factory.mktemp("tls")
    make_certificate(folder, "ca", days=(-90, 1))
    make_certificate(folder, "server", issuer="ca", names=(SERVER.upper(),), days=(-1, 90))
    make_certificate(folder, "due", issuer="ca", days=(-90, 2))

    def create(name="server", **changes):
        files = {"cert_file": f"{name}.pem", "key_file": f"{name}.key", "ca_file": "ca.pem"}
        paths = {setting: str(folder / file) for setting, file in files.items()}
        return replace(DEFAULTS.internal_rpc, **paths | changes)

    return create


def material(rpc=DEFAULTS.internal_rpc, **changes):
    return TlsMaterial(replace(DEFAULTS, internal_rpc=rpc, **changes))


def test_certificate_alone_enables_only_incoming_rpc(profile):
    tls = material(profile())
    assert tls.incoming_policy().tls.verify_mode is ssl.CERT_NONE
    assert {tls.https, tls.grpc, tls.outgoing_policy().tls, tls.consul_policy().tls} == {None}
    assert tls.for_checks() is None
    assert material(profile(), is_used_by_checks=True).for_checks().files == profile()


@pytest.mark.parametrize("incoming", [True, False])
@pytest.mark.parametrize("host_name", [True, False])
def test_callers_are_checked_for_a_server_name_only_with_both_settings(
    profile, incoming, host_name
):
    tls = material(profile(verify_incoming=incoming), verify_server_hostname=host_name)
    assert bool(tls.incoming_policy().server_names) is (incoming and host_name)


def test_connection_limit_of_zero_means_no_limit():
    for given, limit in (0, sys.maxsize), (5, 5):
        assert material(rpc_max_conns_per_client=given).incoming_policy().per_address_max == limit


def test_listener_has_the_minimum_version_and_issues_no_session_tickets(profile):
    context = material(profile(min_version="tls13")).incoming_policy().tls
    assert (context.minimum_version, context.num_tickets) == (ssl.TLSVersion.TLSv1_3, 0)
    assert context.options & ssl.OP_NO_TICKET


def test_rpc_context_can_omit_the_agents_certificate(profile):
    tls = material(profile(verify_incoming=True))
    server = tls.incoming_policy().tls
    assert connect(tls.rpc_context(ssl.PROTOCOL_TLS_CLIENT, verifies=True), server)
    with pytest.raises(ssl.SSLError):
        connect(
            tls.rpc_context(ssl.PROTOCOL_TLS_CLIENT, verifies=True, has_certificate=False), server
        )


def test_grpc_and_shared_connections_to_consul_negotiate_http2(profile):
    tls = material(profile(), grpc=profile(), serves_grpc=True, calls_consul=True)
    assert connect(tls.consul_policy().shared_tls, tls.grpc).selected_alpn_protocol() == "h2"
    assert connect(tls.consul_policy().tls, tls.grpc).selected_alpn_protocol() is None


def test_consul_is_verified_by_system_cas_and_host_name_only_without_own_cas(profile, monkeypatch):
    trusting = []
    monkeypatch.setattr(ClientContext, "trust_system", lambda self: trusting.append(self))
    for rpc, uses_system in (profile(), False), (profile(ca_file=""), True):
        context = material(rpc, calls_consul=True).consul_policy().tls
        assert (context in trusting, context.check_hostname) == (uses_system, uses_system)


def test_only_a_verified_server_reports_a_certificate_with_the_wrong_name(profile):
    for name, is_server, is_verified, fails in (
        ("due", True, True, True),
        ("server", True, True, False),
        ("due", False, True, False),
        ("due", True, False, False),
    ):
        tls = material(profile(name), is_server=is_server, verify_server_hostname=is_verified)
        assert bool(tls.failures()) is fails


def test_https_certificate_is_not_mistaken_for_the_rpc_certificate(profile):
    tls = material(https=profile("due"), verify_server_hostname=True)
    assert (tls.failures(), tls.outgoing_policy().expires_utc) == ({}, inf)


def test_expiry_is_that_of_the_earliest_certificate_other_than_a_ca(profile):
    assert not RpcStatus(material(profile()), list).is_certificate_due
    status = RpcStatus(material(profile(), https=profile("due")), list)
    assert status.is_certificate_due
    assert status.certificate_expires_utc == material(profile("due")).certificates[0].expires_utc


def test_renewed_ca_counts_with_its_later_expiry_and_an_unrelated_ca_does_not(profile, tmp_path):
    bundle = tmp_path / "bundle.pem"
    for name, days, lifetimes in ("other", 900, []), ("ca", 10, [10]), ("ca", 20, [20]):
        make_certificate(tmp_path, name, days=(0, days))
        with bundle.open("a") as file:
            file.write((tmp_path / f"{name}.pem").read_text())
        _, *cas = material(profile(ca_file=str(bundle))).certificates
        assert [ca.lifetime.days for ca in cas] == lifetimes


def test_empty_ca_directory_and_a_key_in_place_of_the_certificate_are_rejected(profile, tmp_path):
    with pytest.raises(ConfigError, match="the directory has no files"):
        material(profile(ca_file="", ca_path=str(tmp_path)))
    with pytest.raises(ConfigError, match="no PEM certificate found"):
        material(https=profile(cert_file=profile().key_file))


def test_certificate_in_the_ca_file_is_trusted_without_its_issuer(profile):
    tls = material(profile(ca_file=profile().cert_file, verify_incoming=True))
    client = tls.rpc_context(ssl.PROTOCOL_TLS_CLIENT, verifies=True)
    assert connect(client, tls.incoming_policy().tls).getpeercert()
