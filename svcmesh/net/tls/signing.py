"""How a certificate is put together and signed, whoever it is for. No files are touched here."""

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

SIGNS: Final = ("key_cert_sign", "crl_sign")
"""What an authority does with its key."""
_USES: Final = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
    *("key_agreement", *SIGNS, "encipher_only", "decipher_only"),
)
_CRITICAL: Final = (x509.KeyUsage, x509.BasicConstraints, x509.NameConstraints)


def sign(
    public: PublicKey,
    by: PrivateKey,
    issuer: x509.Certificate | None = None,
    *,
    name: x509.Name,
    serial: int,
    begins: datetime,
    ends: datetime,
    uses: Collection[str],
    also: Iterable[x509.ExtensionType] = (),
    path_length: int | None = None,
    key_id: bytes = b"",
) -> x509.Certificate:
    """Make the certificate of a public key.

    Args:
        public: The key.
        by: The issuer's own.
        issuer: Its certificate; None: this one signs itself.
        name: Whose it is.
        serial: Its number.
        begins: From when on it counts.
        ends: Until when.
        uses: What the key is for, as `x509.KeyUsage` calls it. Who `SIGNS` is an authority.
        also: What else it says.
        path_length: Of an authority: how many others may follow it.
        key_id: What the key is called elsewhere already.
    """
    key_id = key_id or _id_of(public)
    builder = (
        x509.CertificateBuilder()
        .issuer_name(name if issuer is None else issuer.subject)
        .subject_name(name)
        .public_key(public)
        .serial_number(serial)
        .not_valid_before(begins)
        .not_valid_after(ends)
    )
    for extension in (
        *also,
        x509.KeyUsage(**{use: use in uses for use in _USES}),
        x509.BasicConstraints(ca=set(SIGNS) <= set(uses), path_length=path_length),
        x509.SubjectKeyIdentifier(key_id),
        x509.AuthorityKeyIdentifier(key_id if issuer is None else key_id_of(issuer), None, None),
    ):
        builder = builder.add_extension(extension, critical=isinstance(extension, _CRITICAL))
    return builder.sign(by, hashes.SHA256())


def key_id_of(certificate: x509.Certificate) -> bytes:
    """What a certificate calls its key: OpenSSL and Envoy find an issuer by that."""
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
    """A public key as others get it."""
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def key_pem(key: PrivateKey) -> bytes:
    """A private key in PEM, of the kind that Consul writes ("EC PRIVATE KEY")."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )


def common_name(text: str) -> x509.Name:
    """The name of somebody who has no other.

    Raises:
        ValueError: It is longer than 64 characters, or empty.
    """
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])
