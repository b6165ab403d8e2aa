"""The CA that signs the certificates of client agents."""

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from svcmesh.net.tls.certificates import CertificateError
from svcmesh.net.tls.client_ca import ClientCa, generate_key, is_valid_at
from svcmesh.net.tls.signing import public_der

NOW = 1_800_000_000


def issue(public_key):
    return ClientCa("secret").issue(public_key, node="n1", datacenter="dc1", life_s=60, now_utc=NOW)


def test_servers_of_all_releases_derive_the_same_ca():
    assert ClientCa("secret").id == "59d20a0821d2efa4"


def test_certificate_is_valid_from_five_minutes_ago_until_its_lifetime_ends():
    pem = issue(generate_key()[1])
    assert [is_valid_at(pem, NOW + s) for s in (-301, -300, 60, 61)] == [False, True, True, False]
    assert not is_valid_at(b"damaged", NOW)


def test_only_p256_keys_are_certified():
    others = ec.generate_private_key(ec.SECP384R1()), ed25519.Ed25519PrivateKey.generate()
    for der in b"damaged", *(public_der(key.public_key()) for key in others):
        with pytest.raises(CertificateError, match="expected ECDSA P-256"):
            issue(der)
