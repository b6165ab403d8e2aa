"""The contents and trust chains of mesh certificates."""

import time
from datetime import UTC, datetime

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from svcmesh.mesh.certificates import (
    AuthorityError,
    certify_authority,
    make_authority,
    make_key,
    public_key,
    sign_leaf,
    with_root,
)
from svcmesh.mesh.records import SETTINGS, CertificateAuthority
from svcmesh.net.tls.signing import CA_KEY_USAGES, common_name, key_pem, sign

NOW = time.time()
DAY_S = 86400


@pytest.fixture(scope="module")
def authority():
    return make_authority(dict(SETTINGS), now_utc=NOW)


def leaf_of(authority: CertificateAuthority, service: str = "web", life_s: float = 3 * DAY_S):
    key = public_key(make_key())
    return sign_leaf(
        authority, service, key,
        datacenter="dc1", domains=["svcmesh", "consul"], life_s=life_s, now_utc=NOW,
    )  # fmt: skip


def certificates(pem: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(pem.encode())


def test_leaf_has_a_spiffe_uri_and_dns_names(authority):
    leaf = leaf_of(authority)
    (found,) = certificates(leaf.chain)
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [
        f"spiffe://{authority.trust_domain}/ns/default/dc/dc1/svc/web"
    ]
    assert names.get_values_for_type(x509.DNSName) == [
        f"{prefix}.{zone}"
        for zone in ("svcmesh", "consul", "dc1.svcmesh", "dc1.consul")
        for prefix in ("web.service", "web.connect", "*.web.service")
    ]
    assert leaf.ends_s_utc - leaf.begins_s_utc == 3 * DAY_S


@pytest.mark.parametrize("service", ["a.b", "under_score"])
def test_service_name_that_is_not_a_dns_label_appears_only_in_the_uri(authority, service):
    (found,) = certificates(leaf_of(authority, service).chain)
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == []
    assert len(names.get_values_for_type(x509.UniformResourceIdentifier)) == 1


@pytest.mark.parametrize("service", ["a/b", "", "a b", "ä", "a\n"])
def test_service_name_that_would_alter_the_uri_is_rejected(authority, service):
    with pytest.raises(AuthorityError, match="invalid service name"):
        leaf_of(authority, service)


def test_backdating_does_not_use_up_a_short_ttl(authority):
    assert leaf_of(authority, life_s=3600).ends_s_utc > NOW + 2000


def test_authority_key_id_matches_the_root_subject_key_id(authority):
    """Otherwise OpenSSL and Envoy cannot find the issuer."""
    (leaf,), (root,) = (
        certificates(pem) for pem in (leaf_of(authority).chain, authority.roots[0].certificate)
    )
    issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    own = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    assert issuer.key_identifier == own.digest


def test_leaf_chains_to_the_previous_root_after_rotation(authority):
    changed = with_root(authority, "", "", leaf_life_s=DAY_S, now_utc=NOW)
    assert [one.id for one in changed.roots[1:]] == [authority.roots[0].id]
    assert changed.roots[1].last_leaf_ends_s_utc == int(NOW) + DAY_S
    leaf, bridge = certificates(leaf_of(changed).chain)
    (former,) = certificates(authority.roots[0].certificate)
    leaf.verify_directly_issued_by(bridge)
    bridge.verify_directly_issued_by(former)


def test_provided_root_requires_its_valid_private_key(authority):
    other, key = make_authority(dict(SETTINGS), now_utc=NOW), make_key()
    own = other.roots[0].certificate
    with pytest.raises(AuthorityError, match="certificate does not match PrivateKey"):
        with_root(authority, key, own, leaf_life_s=DAY_S, now_utc=NOW)
    with pytest.raises(AuthorityError, match="invalid PEM key"):
        with_root(authority, "x", "", leaf_life_s=DAY_S, now_utc=NOW)
    taken = with_root(authority, other.key, own, leaf_life_s=DAY_S, now_utc=NOW)
    assert taken.roots[0].id == other.roots[0].id
    assert not taken.roots[0].is_ours


def test_keys_are_ec_in_the_format_that_consul_clients_read():
    assert make_key().startswith("-----BEGIN EC PRIVATE KEY-----")
    assert isinstance(
        x509.load_pem_x509_certificate(
            make_authority(dict(SETTINGS), now_utc=NOW).roots[0].certificate.encode()
        ).public_key(),
        ec.EllipticCurvePublicKey,
    )


def test_secondary_datacenter_leaf_chains_to_the_primary_root(authority):
    key = make_key()
    signed = certify_authority(authority, public_key(key), datacenter="dc2", now_utc=NOW)
    far = replace(authority, key=key, intermediate=signed)
    leaf, intermediate = certificates(leaf_of(far).chain)
    (root,) = certificates(authority.roots[0].certificate)
    leaf.verify_directly_issued_by(intermediate)
    intermediate.verify_directly_issued_by(root)


def test_dns_names_of_a_service_with_capitals_are_lowercase(authority):
    (found,) = certificates(leaf_of(authority, "Orders").chain)
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert "orders.service.consul" in names.get_values_for_type(x509.DNSName)


def with_external_root(
    authority, *, curve=ec.SECP256R1, serial=7, days=(-1, 365)
) -> CertificateAuthority:
    key = ec.generate_private_key(curve())
    begins, ends = (datetime.fromtimestamp(NOW + day * DAY_S, UTC) for day in days)
    root = sign(
        key.public_key(), key,
        name=common_name("Example"), serial=serial, not_before=begins, not_after=ends,
        key_usages=CA_KEY_USAGES,
    )  # fmt: skip
    pem = root.public_bytes(Encoding.PEM).decode()
    return with_root(authority, key_pem(key).decode(), pem, leaf_life_s=DAY_S, now_utc=NOW)


def test_external_root_with_a_20_byte_serial_number_can_be_stored(authority):
    changed = with_external_root(authority, serial=2**158 + 2**63 + 5)
    stored = msgspec.msgpack.decode(msgspec.msgpack.encode(changed), type=CertificateAuthority)
    assert stored.roots[0].serial == 2**63 + 5


@pytest.mark.parametrize(
    ("options", "problem"),
    [({"curve": ec.SECP256K1}, "expected the curve"), ({"days": (2, 9)}, "not valid before")],
)
def test_external_root_that_peers_cannot_verify_is_rejected(authority, options, problem):
    with pytest.raises(AuthorityError, match=problem):
        with_external_root(authority, **options)


def test_signing_with_an_expired_root_says_how_to_replace_it(authority):
    with pytest.raises(AuthorityError, match=r"expired on .* set-config"):
        sign_leaf(
            with_external_root(authority), "web", public_key(make_key()),
            datacenter="dc1", domains=[], life_s=DAY_S, now_utc=NOW + 400 * DAY_S,
        )  # fmt: skip
