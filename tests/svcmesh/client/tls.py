"""The TLS context of a fake agent."""

import ssl
from pathlib import Path

from tests.svcmesh.net.tls.certificates import make_certificate


def server_context(directory: Path) -> ssl.SSLContext:
    make_certificate(directory, "ca")
    make_certificate(directory, "agent", issuer="ca")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(directory / "agent.pem", directory / "agent.key")
    return context
