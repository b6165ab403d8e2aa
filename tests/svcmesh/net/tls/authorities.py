"""Certificate authorities for tests, with the minimal extensions of hand-made corporate CAs."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

HOST_NAMES = {
    "*.test": "short.test",
    "*.app.test": "my_app.app.test",
    "*.my_team.test": "app.my_team.test",
}
"""Wildcards, and a host name for each that Go accepts and OpenSSL does not."""


class Issuer:
    """A CA whose certificate is in `file`. It would fail OpenSSL's strict mode."""

    def __init__(self, folder: Path, name: str, *, parent: Issuer | None = None) -> None:
        self.key, self.name = ec.generate_private_key(ec.SECP256R1()), name
        constraints = x509.BasicConstraints(ca=True, path_length=None)
        self.pem = (parent or self)._sign(name, self.key, [constraints], 1)
        self.file = folder / f"{name}.pem"
        self.file.write_text(self.pem)

    def issue(self, *names: str, days: int = 1, has_alternative_names: bool = True) -> Path:
        """Write a new certificate and its key to one file."""
        key = ec.generate_private_key(ec.SECP256R1())
        alternatives = x509.SubjectAlternativeName(
            x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name)
            for name in names
        )
        pem = self._sign(names[0], key, [alternatives] if has_alternative_names else [], days)
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        path = self.file.parent / "issued" / f"{x509.random_serial_number()}.pem"
        path.parent.mkdir(exist_ok=True)
        path.write_text(pem + secret.decode())
        return path

    def server(self, *names: str, **options: object) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(path := self.issue(*names, **options))
        path.unlink()
        return context

    def _sign(
        self, name: str, key: ec.EllipticCurvePrivateKey, extensions: list[object], days: int
    ) -> str:
        subject, issuer = (
            x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])
            for text in (name, self.name)
        )
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(
            issuer,
            subject,
            key.public_key(),
            x509.random_serial_number(),
            now - timedelta(days=2),
            now + timedelta(days=days),
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(self.key, hashes.SHA256()).public_bytes(Encoding.PEM).decode()
