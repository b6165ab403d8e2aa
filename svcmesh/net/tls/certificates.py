"""Generation of CAs and agent certificates for `svcmesh tls`, compatible with `consul tls`.

Keys are ECDSA on P-256, and names and key usages match Consul's, so certificates from both tools
can be mixed. Each certificate is checked against its CA before it is issued. No file I/O.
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
from svcmesh.net.tls.signing import CA_KEY_USAGES, PrivateKey, common_name, key_pem, sign

SERIAL_BITS: Final = 127
"""The most random bits that fit in a positive 16-byte serial number."""
LOCALHOST: Final = "localhost"
LOOPBACK: Final = IPv4Address("127.0.0.1")


class CertificateError(SvcmeshError):
    """A certificate cannot be created from the given CA, names or addresses."""


class Purpose(Enum):
    """The role of a certificate's holder. The value is the first label of its common name."""

    SERVER = "server"
    CLIENT = "client"
    CLI = "cli"


class CertificatePair(Struct, frozen=True):
    """A certificate and its private key, in PEM."""

    certificate: bytes
    key: bytes


class Subject(Struct, frozen=True, kw_only=True):
    """The identity that a certificate is issued for: its role, datacenter and names."""

    purpose: Purpose
    datacenter: str
    domain: str
    node: str = ""
    """A server's node name, to include as an additional DNS name. May be empty."""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[IPv4Address | IPv6Address, ...] = ()

    @property
    def name(self) -> str:
        """The certificate's common name, which is also the DNS name that agents verify."""
        return f"{self.purpose.value}.{self.datacenter}.{self.domain}"

    def all_names(self) -> list[str]:
        """Return all DNS names for the certificate, in the order that Consul uses."""
        node = [f"{self.node}.{self.name}"] if self.node else []
        return [*self.dns_names, *node, self.name, LOCALHOST]

    def all_addresses(self) -> list[IPv4Address | IPv6Address]:
        """Return the certificate's IP addresses, adding 127.0.0.1 unless it is for the CLI."""
        return [*self.addresses, *([] if self.purpose is Purpose.CLI else [LOOPBACK])]


def create_ca(
    *, days: int, permitted: Sequence[str] = (), name: str = "", now_utc: datetime | None = None
) -> CertificatePair:
    """Create a self-signed CA. If `permitted` is given, it can sign only for those domains."""
    key = ec.generate_private_key(ec.SECP256R1())
    serial = secrets.randbits(SERIAL_BITS)
    now = now_utc or datetime.now(UTC)
    subtrees = [x509.DNSName(domain) for domain in permitted]
    certificate = sign(
        key.public_key(),
        key,
        name=common_name(name or f"svcmesh Agent CA {serial}"),
        serial=serial,
        not_before=now,
        not_after=now + timedelta(days=days),
        key_usages=("digital_signature", *CA_KEY_USAGES),
        extensions=[x509.NameConstraints(subtrees, None)] if permitted else (),
    )
    return CertificatePair(certificate.public_bytes(serialization.Encoding.PEM), key_pem(key))


def issue_certificate(
    ca: CertificatePair, subject: Subject, *, days: int, now_utc: datetime | None = None
) -> CertificatePair:
    """Generate a key and issue a certificate for `subject`, signed by the given CA.

    Raises:
        CertificateError: The CA is invalid, expired or not permitted to sign for these names, a
            name is invalid, or `days` is not positive.
    """
    now = now_utc or datetime.now(UTC)
    try:
        issuer = x509.load_pem_x509_certificate(ca.certificate)
        issuer_key = serialization.load_pem_private_key(ca.key, None)
    except (ValueError, TypeError) as error:
        raise CertificateError(f"no PEM-encoded data found: {error}") from error
    if not isinstance(issuer_key, PrivateKey):
        raise CertificateError("the CA's key is not an ECDSA or RSA key")
    not_after = now + timedelta(days=days)
    _check_may_sign(issuer, issuer_key, subject, now, not_after)
    try:
        name = common_name(subject.name)
        alternatives = [
            *map(x509.DNSName, subject.all_names()),
            *map(x509.IPAddress, subject.all_addresses()),
        ]
    except ValueError as error:
        raise CertificateError(f"invalid certificate name: {subject.name}: {error}") from error
    extensions: list[x509.ExtensionType] = [x509.SubjectAlternativeName(alternatives)]
    if subject.purpose is not Purpose.CLI:
        # Agents act as both TLS servers and TLS clients.
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        extensions.append(x509.ExtendedKeyUsage(usages))
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = sign(
        key.public_key(),
        issuer_key,
        issuer,
        name=name,
        serial=secrets.randbits(SERIAL_BITS),
        not_before=now,
        not_after=not_after,
        key_usages=("digital_signature", "key_encipherment"),
        extensions=extensions,
    )
    return CertificatePair(certificate.public_bytes(serialization.Encoding.PEM), key_pem(key))


def parse_address(text: str) -> IPv4Address | IPv6Address:
    """Parse an IP address for a certificate.

    Raises:
        CertificateError: `text` is not an IP address.
    """
    try:
        return ip_address(text)
    except ValueError as error:
        raise CertificateError(f"not an IP address: {text}") from error


def _check_may_sign(
    issuer: x509.Certificate,
    key: PrivateKey,
    subject: Subject,
    now: datetime,
    not_after: datetime,
) -> None:
    """Check that the CA matches `key`, has not expired and may sign for the subject's names.

    Raises:
        CertificateError: A check fails, or `not_after` is not in the future. Messages follow Go's.
    """
    if key.public_key() != issuer.public_key():
        raise CertificateError(
            "x509: certificate signed by unknown authority (the key is not the CA certificate's)"
        )
    for end in (not_after, issuer.not_valid_after_utc):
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
        subtree.value.lower()
        for subtree in constraints.permitted_subtrees or ()
        if isinstance(subtree, x509.DNSName)
    ]
    for name in subject.all_names():
        # A domain with a leading dot permits only its subdomains.
        if permitted and not any(
            name.lower() == domain or name.lower().endswith("." + domain.removeprefix("."))
            for domain in permitted
        ):
            raise CertificateError(
                "x509: a root or intermediate certificate is not authorized to sign for this "
                f'name: DNS name "{name}" is not permitted by any constraint'
            )
