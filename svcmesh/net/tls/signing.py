"""Builds and signs X.509 certificates. No file I/O."""

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

CA_KEY_USAGES: Final = ("key_cert_sign", "crl_sign")
"""The key usages that make a certificate a CA."""
_USES: Final = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
    *("key_agreement", *CA_KEY_USAGES, "encipher_only", "decipher_only"),
)
_CRITICAL: Final = (x509.KeyUsage, x509.BasicConstraints, x509.NameConstraints)


def sign(
    public_key: PublicKey,
    issuer_key: PrivateKey,
    issuer: x509.Certificate | None = None,
    *,
    name: x509.Name,
    serial: int,
    not_before: datetime,
    not_after: datetime,
    key_usages: Collection[str],
    extensions: Iterable[x509.ExtensionType] = (),
    path_length: int | None = None,
    key_id: bytes = b"",
) -> x509.Certificate:
    """Build a certificate for a public key and sign it.

    Args:
        public_key: The key to certify.
        issuer_key: The private key to sign with.
        issuer: The issuer's certificate. None creates a self-signed certificate.
        name: The subject name.
        serial: The serial number.
        not_before: The start of the validity period.
        not_after: The end of the validity period.
        key_usages: Argument names of `x509.KeyUsage`. Including `CA_KEY_USAGES` makes it a CA.
        extensions: Additional X.509 extensions.
        path_length: For a CA, the maximum number of intermediate CAs below it.
        key_id: The subject key identifier. Defaults to the SHA-256 hash of the key.
    """
    key_id = key_id or _id_of(public_key)
    builder = (
        x509.CertificateBuilder()
        .issuer_name(name if issuer is None else issuer.subject)
        .subject_name(name)
        .public_key(public_key)
        .serial_number(serial)
        .not_valid_before(not_before)
        .not_valid_after(not_after)
    )
    for extension in (
        *extensions,
        x509.KeyUsage(**{use: use in key_usages for use in _USES}),
        x509.BasicConstraints(ca=set(CA_KEY_USAGES) <= set(key_usages), path_length=path_length),
        x509.SubjectKeyIdentifier(key_id),
        x509.AuthorityKeyIdentifier(key_id if issuer is None else key_id_of(issuer), None, None),
    ):
        builder = builder.add_extension(extension, critical=isinstance(extension, _CRITICAL))
    return builder.sign(issuer_key, hashes.SHA256())


def key_id_of(certificate: x509.Certificate) -> bytes:
    """Return a certificate's subject key identifier, or the hash of its key if it has none.

    OpenSSL and Envoy use this identifier to find a certificate's issuer.
    """
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        return found.value.digest
    except x509.ExtensionNotFound:
        key = certificate.public_key()
        assert isinstance(key, PublicKey)
        return _id_of(key)


def _id_of(key: PublicKey) -> bytes:
    digest = hashes.Hash(hashes.SHA256())
    digest.update(public_der(key))
    return digest.finalize()


def public_der(key: PublicKey) -> bytes:
    """Encode a public key as a DER SubjectPublicKeyInfo."""
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def key_pem(key: PrivateKey) -> bytes:
    """Encode a private key as unencrypted PEM in Consul's format (such as "EC PRIVATE KEY")."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )


def common_name(text: str) -> x509.Name:
    """Return an X.509 name that consists only of a common name.

    Raises:
        ValueError: `text` is empty or longer than 64 characters.
    """
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])
