"""The CA with which servers sign their own certificates."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from svcmesh.net.tls.certificates import CertificateError, Purpose, Subject, issue_certificate
from svcmesh.net.tls.cluster_ca import ClusterCa, create_cluster_ca
from svcmesh.net.tls.signing import CA_KEY_USAGES, common_name, sign

NOW, SECOND, NAMES = datetime(2030, 1, 1, tzinfo=UTC), timedelta(seconds=1), ["server.dc1.consul"]
PAIR, OTHER = create_cluster_ca(), create_cluster_ca()
CA = ClusterCa(PAIR.key, [PAIR.certificate])


def test_certificate_is_kept_from_a_day_before_its_issue_until_60_days_are_left():
    pem, first, last = (
        CA.issue(NAMES, now_utc=NOW),
        NOW - timedelta(days=1),
        NOW + timedelta(days=30),
    )
    for now, is_kept in (
        (first - SECOND, False),
        (first, True),
        (last, True),
        (last + SECOND, False),
    ):
        assert (CA.reason_to_replace(pem, NAMES, now_utc=now) == "") is is_kept


def test_certificate_with_a_different_key_is_replaced():
    certificate = CA.issue(NAMES, now_utc=NOW).partition(b"-----BEGIN EC")[0]
    assert "its key" in CA.reason_to_replace(certificate + OTHER.key, NAMES, now_utc=NOW)


def test_key_uses_its_own_certificate_with_the_latest_expiry():
    key = load_pem_private_key(PAIR.key, None)
    earlier = sign(
        key.public_key(),
        key,
        name=common_name("earlier"),
        serial=1,
        not_before=NOW,
        not_after=NOW + SECOND,
        key_usages=CA_KEY_USAGES,
    ).public_bytes(Encoding.PEM)
    assert ClusterCa(PAIR.key, [OTHER.certificate, earlier, PAIR.certificate]).pin == CA.pin
    with pytest.raises(CertificateError, match="does not belong"):
        ClusterCa(PAIR.key, [OTHER.certificate])


def test_certificate_from_a_different_ca_or_for_different_names_is_replaced():
    foreign = ClusterCa(OTHER.key, [OTHER.certificate]).issue(NAMES, now_utc=NOW)
    for pem in foreign, CA.issue([*NAMES, "server.dc2.consul"], now_utc=NOW):
        assert CA.reason_to_replace(pem, NAMES, now_utc=NOW)


@pytest.mark.parametrize("purpose", [Purpose.SERVER, Purpose.CLIENT])
def test_agent_certificate_is_restricted_to_tls_authentication(purpose):
    pair = issue_certificate(
        PAIR, Subject(purpose=purpose, datacenter="dc1", domain="consul"), days=1
    )
    extensions = x509.load_pem_x509_certificate(pair.certificate).extensions
    usages = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert {*usages} == {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
