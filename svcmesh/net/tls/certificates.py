"""Certificate authorities and certificates, as `svcmesh tls` makes them and `consul tls` does.

ECDSA on P-256, with the names and usages of Consul's, so that those of both can be mixed. A
certificate is checked against its authority before anybody gets it. No files are touched here.
"""

import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.net.tls.signing import SIGNS, common_name, key_pem, sign

SERIAL_BITS: Final = 127
"""As many random ones as keep the number positive in 16 bytes."""
LOCALHOST: Final = "localhost"
LOOPBACK: Final = IPv4Address("127.0.0.1")


class CertificateError(SvcmeshError):
    """A certificate cannot be made; nothing was."""


class Purpose(Enum):
    """Who gets a certificate; the value is how its name begins."""

    SERVER = "server"
    CLIENT = "client"
    CLI = "cli"


class Pair(Struct, frozen=True):
    """A certificate and its private key, in PEM."""

    certificate: bytes
    key: bytes


class Subject(Struct, frozen=True, kw_only=True):
    """Whom a certificate is for."""

    purpose: Purpose
    datacenter: str
    domain: str
    node: str = ""
    """A server's name, if the certificate should have it."""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[IPv4Address | IPv6Address, ...] = ()

    @property
    def name(self) -> str:
        """Its common name, the one that agents check."""
        return f"{self.purpose.value}.{self.datacenter}.{self.domain}"

    def all_names(self) -> list[str]:
        """DNS names in Consul's order."""
        node = [f"{self.node}.{self.name}"] if self.node else []
        return [*self.dns_names, *node, self.name, LOCALHOST]

    def all_addresses(self) -> list[IPv4Address | IPv6Address]:
        """IP addresses; the command line's needs none."""
        return [*self.addresses, *([] if self.purpose is Purpose.CLI else [LOOPBACK])]


def make_authority(
    *, days: int, permitted: Sequence[str] = (), now_utc: datetime | None = None
) -> Pair:
    """Make a certificate authority. With `permitted`, it can only sign for these domains."""
    key = ec.generate_private_key(ec.SECP256R1())
    serial = secrets.randbits(SERIAL_BITS)
    now = now_utc or datetime.now(UTC)
    subtrees = [x509.DNSName(domain) for domain in permitted]
    made = sign(
        key.public_key(),
        key,
        name=common_name(f"svcmesh Agent CA {serial}"),
        serial=serial,
        begins=now,
        ends=now + timedelta(days=days),
        uses=("digital_signature", *SIGNS),
        also=[x509.NameConstraints(subtrees, None)] if permitted else (),
    )
    return Pair(made.public_bytes(serialization.Encoding.PEM), key_pem(key))


def make_certificate(
    authority: Pair, subject: Subject, *, days: int, now_utc: datetime | None = None
) -> Pair:
    """Make a certificate and sign it.

    Raises:
        CertificateError: The authority is none, or may not sign this.
    """
    now = now_utc or datetime.now(UTC)
    try:
        issuer = x509.load_pem_x509_certificate(authority.certificate)
        issuer_key = serialization.load_pem_private_key(authority.key, None)
    except (ValueError, TypeError) as error:
        raise CertificateError(f"no PEM-encoded data found: {error}") from error
    if not isinstance(issuer_key, ec.EllipticCurvePrivateKey):
        raise CertificateError("the CA's key is not an ECDSA key")
    ends = now + timedelta(days=days)
    _check_may_sign(issuer, issuer_key, subject, now, ends)
    try:
        name = common_name(subject.name)
        alternatives = [
            *map(x509.DNSName, subject.all_names()),
            *map(x509.IPAddress, subject.all_addresses()),
        ]
    except ValueError as error:
        raise CertificateError(f"not a name for a certificate: {subject.name}: {error}") from error
    also: list[x509.ExtensionType] = [x509.SubjectAlternativeName(alternatives)]
    if subject.purpose is not Purpose.CLI:
        # Agents call and are called.
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        also.append(x509.ExtendedKeyUsage(usages))
    key = ec.generate_private_key(ec.SECP256R1())
    made = sign(
        key.public_key(),
        issuer_key,
        issuer,
        name=name,
        serial=secrets.randbits(SERIAL_BITS),
        begins=now,
        ends=ends,
        uses=("digital_signature", "key_encipherment"),
        also=also,
    )
    return Pair(made.public_bytes(serialization.Encoding.PEM), key_pem(key))


def parse_address(text: str) -> IPv4Address | IPv6Address:
    """Read an IP address.

    Raises:
        CertificateError: It is none.
    """
    try:
        return ip_address(text)
    except ValueError as error:
        raise CertificateError(f"not an IP address: {text}") from error


def _check_may_sign(
    issuer: x509.Certificate,
    key: ec.EllipticCurvePrivateKey,
    subject: Subject,
    now: datetime,
    ends: datetime,
) -> None:
    """Refuse what nobody could use: the texts are Go's, where it has them."""
    if key.public_key() != issuer.public_key():
        raise CertificateError(
            "x509: certificate signed by unknown authority (the key is not the CA certificate's)"
        )
    for end in (ends, issuer.not_valid_after_utc):
        if end <= now:
            raise CertificateError(
                "x509: certificate has expired or is not yet valid: current time "
                f"{now:%Y-%m-%dT%H:%M:%SZ} is after {end:%Y-%m-%dT%H:%M:%SZ}"
            )
    try:
        constraints = issuer.extensions.get_extension_for_class(x509.NameConstraints).value
    except x509.ExtensionNotFound:
        return
    permitted = [
        one.value for one in constraints.permitted_subtrees or () if isinstance(one, x509.DNSName)
    ]
    for name in subject.all_names():
        if permitted and not any(name == one or name.endswith(f".{one}") for one in permitted):
            raise CertificateError(
                "x509: a root or intermediate certificate is not authorized to sign for this "
                f'name: DNS name "{name}" is not permitted by any constraint'
            )
