"""The CA that signs client agents' certificates for `auto_encrypt`. No I/O.

Its key is derived from the mesh CA's key, so all servers of a datacenter have it without storing
anything, and it is replaced whenever that key is. It is a separate root: a mesh leaf certificate
does not chain to it, and its certificates are not valid in the mesh.

Only the servers' RPC listeners trust it. They treat every peer that it has certified as a client
agent, whatever the certificate says (`IncomingTlsPolicy.rules_out_server`).
"""

import secrets
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from hmac import digest
from typing import Final
from urllib.parse import quote

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from svcmesh.net.tls.certificates import SERIAL_BITS, CertificateError
from svcmesh.net.tls.signing import CA_KEY_USAGES, common_name, key_pem, public_der, sign

CLOCK_SKEW: Final = timedelta(minutes=5)
"""How far certificates are backdated, for servers whose clocks are behind."""

_PURPOSE: Final = b"svcmesh auto_encrypt CA"
_SCALAR_BYTES: Final = 31
"""One byte less than a P-256 scalar, so that every value is below the order of the curve."""


class ClientCa:
    """The CA that signs `auto_encrypt` certificates for client agents.

    Its key is derived from `secret`, so instances with the same secret are the same CA.
    """

    def __init__(self, secret: str) -> None:
        scalar = digest(secret.encode(), _PURPOSE, "sha256")[:_SCALAR_BYTES]
        self._key = ec.derive_private_key(int.from_bytes(scalar) + 1, ec.SECP256R1())
        self.id = sha256(public_der(self._key.public_key())).hexdigest()[:16]
        self._certificate = sign(
            self._key.public_key(),
            self._key,
            name=common_name(f"svcmesh auto_encrypt CA {self.id}"),
            serial=1,
            not_before=datetime(2000, 1, 1, tzinfo=UTC),
            not_after=datetime(9999, 12, 31, tzinfo=UTC),
            key_usages=CA_KEY_USAGES,
            path_length=0,
        )
        self.pem = self._certificate.public_bytes(serialization.Encoding.PEM)

    def issue(
        self, public_key: bytes, *, node: str, datacenter: str, life_s: float, now_utc: float
    ) -> bytes:
        """Return a PEM certificate for a node's DER-encoded public key.

        Raises:
            CertificateError: The key is not an ECDSA P-256 key.
        """
        try:
            key = serialization.load_der_public_key(public_key)
        except ValueError, UnsupportedAlgorithm:
            key = None
        if not (isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1)):
            raise CertificateError("public key: expected ECDSA P-256 in DER format")
        uri = f"svcmesh://client/{quote(datacenter, safe='')}/{quote(node, safe='')}"
        now = datetime.fromtimestamp(now_utc, UTC)
        certificate = sign(
            key,
            self._key,
            self._certificate,
            name=common_name("svcmesh client agent"),
            serial=secrets.randbits(SERIAL_BITS),
            not_before=now - CLOCK_SKEW,
            not_after=now + timedelta(seconds=life_s),
            key_usages=("digital_signature",),
            extensions=[
                x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)]),
                x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]),
            ],
        )
        return certificate.public_bytes(serialization.Encoding.PEM)


def generate_key() -> tuple[bytes, bytes]:
    """Return a new private key in PEM, and its public key in DER."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key_pem(key), public_der(key.public_key())


def is_valid_at(pem: bytes, now_utc: float) -> bool:
    """Return whether `now_utc` is within the validity period of the certificate `pem`.

    Return False if the certificate is malformed.
    """
    try:
        certificate = x509.load_pem_x509_certificate(pem)
    except ValueError:
        return False
    now = datetime.fromtimestamp(now_utc, UTC)
    return certificate.not_valid_before_utc <= now <= certificate.not_valid_after_utc
