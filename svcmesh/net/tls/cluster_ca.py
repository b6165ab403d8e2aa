"""The CA of `ca_key_file`, with which every server signs its own certificate. No file I/O."""

import secrets
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from svcmesh.net.tls.certificates import SERIAL_BITS, CertificateError, CertificatePair
from svcmesh.net.tls.signing import CA_KEY_USAGES, PrivateKey, common_name, key_pem, sign

LIFETIME: Final = timedelta(days=90)
REMAINING_MIN: Final = timedelta(days=60)
"""A server certificate with less time left is replaced."""
BACKDATING: Final = timedelta(days=1)

_UNREADABLE: Final = (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion)


def create_cluster_ca() -> CertificatePair:
    """Create a CA that is valid from 2000 to 9999, so that a wrong clock cannot spoil it."""
    key = ec.generate_private_key(ec.SECP256R1())
    serial = secrets.randbits(SERIAL_BITS)
    certificate = sign(
        key.public_key(),
        key,
        name=common_name(f"svcmesh Agent CA {serial}"),
        serial=serial,
        not_before=datetime(2000, 1, 1, tzinfo=UTC),
        not_after=datetime(9999, 12, 31, tzinfo=UTC),
        key_usages=("digital_signature", *CA_KEY_USAGES),
    )
    return CertificatePair(_pem(certificate), key_pem(key))


def certificates_by_pin(bundle: bytes) -> dict[str, bytes]:
    """Return the PEM certificates in `bundle` by their pins. Empty if it is malformed."""
    return {_pin(certificate): _pem(certificate) for certificate in _certificates(bundle)}


class ClusterCa:
    """A CA's private key, with its certificate and the other CAs that the cluster trusts."""

    def __init__(self, key: bytes, trusted: Sequence[bytes]) -> None:
        """Find the certificate of the PEM `key` in the PEM files `trusted`.

        Raises:
            CertificateError: The key is malformed, or belongs to none of the certificates.
        """
        loaded = None
        # The library's error could quote the key.
        with suppress(*_UNREADABLE):
            loaded = serialization.load_pem_private_key(key, None)
        if not isinstance(loaded, PrivateKey):
            raise CertificateError("expected an unencrypted ECDSA or RSA key in PEM format")
        certificates = [one for bundle in trusted for one in _certificates(bundle)]
        own = [one for one in certificates if one.public_key() == loaded.public_key()]
        if not own:
            raise CertificateError("the key does not belong to any certificate in ca_file")
        self._key = loaded
        self._certificate = max(own, key=lambda one: one.not_valid_after_utc)
        self.pin = _pin(self._certificate)
        """The SHA-256 hash of the CA's certificate in DER format, in hexadecimal."""
        self.certificate = _pem(self._certificate)
        self.trusted = b"".join(map(_pem, certificates))
        """All trusted certificates. They are re-encoded, because a file may contain a key too."""

    def export_key(self) -> bytes:
        """Return the CA's private key in PEM format."""
        return key_pem(self._key)

    def issue(self, names: Sequence[str], *, now_utc: datetime) -> bytes:
        """Return a new server certificate for the DNS `names`, followed by its key, in PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = sign(
            key.public_key(),
            self._key,
            self._certificate,
            name=common_name("svcmesh server"),
            serial=secrets.randbits(SERIAL_BITS),
            not_before=now_utc - BACKDATING,
            not_after=now_utc + LIFETIME,
            key_usages=("digital_signature",),
            extensions=[
                x509.SubjectAlternativeName(map(x509.DNSName, names)),
                x509.ExtendedKeyUsage(usages),
            ],
        )
        return _pem(certificate) + key_pem(key)

    def reason_to_replace(self, pem: bytes, names: Sequence[str], *, now_utc: datetime) -> str:
        """Return why a result of `issue` must be replaced, or "" if it can stay in use."""
        try:
            certificate = x509.load_pem_x509_certificate(pem)
            key = serialization.load_pem_private_key(pem, None)
            found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
            if key.public_key() != certificate.public_key():
                return "it does not match its key"
        except (*_UNREADABLE, x509.ExtensionNotFound, x509.DuplicateExtension):
            return "it is missing or unreadable"
        try:
            certificate.verify_directly_issued_by(self._certificate)
        except (*_UNREADABLE, InvalidSignature):
            return "it was not signed by ca_key_file"
        if set(found.value.get_values_for_type(x509.DNSName)) != set(names):
            return "it has the wrong names"
        if now_utc < certificate.not_valid_before_utc:
            return "it is not valid yet"
        if certificate.not_valid_after_utc - now_utc < REMAINING_MIN:
            return f"it is valid only until {certificate.not_valid_after_utc:%Y-%m-%d}"
        return ""


def _certificates(bundle: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(bundle)
    except _UNREADABLE:
        return []


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _pin(certificate: x509.Certificate) -> str:
    return certificate.fingerprint(hashes.SHA256()).hex()
