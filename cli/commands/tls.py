"""`svcmesh tls`: creates a CA and certificates for agents and API clients.

No agent is required. File names match Consul's, and private keys are readable only by their owner.
"""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from svcmesh.lib.files import CREDENTIAL_FILE

from ..errors import CommandError
from ..flags import flag
from ..groups import Lazy, LazyGroup
from ..inputs import read_file
from ..output import echo

if TYPE_CHECKING:
    from svcmesh.net.tls.certificates import CertificatePair, Purpose

DOMAIN: Final = "consul"
"""The default domain of certificates, as in Consul. Agents accept it through `alt_domain`."""
CA, CA_KEY = "#DOMAIN#-agent-ca.pem", "#DOMAIN#-agent-ca-key.pem"
DAYS_MAX: Final = 2_000_000
"""A certificate cannot expire after the year 9999."""
KEY_MODE: Final = 0o600
CERTIFICATE_MODE: Final = 0o644

SERVER_WARNING: Final = """\
==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys."""

tls: Final = LazyGroup(
    "tls",
    {
        "ca": Lazy(".tls", "ca", "Create certificate authorities"),
        "cert": Lazy(".tls", "cert", "Create certificates"),
    },
    purpose="Create certificates for TLS between agents and for HTTPS.",
)
ca: Final = LazyGroup("ca", purpose="Create a certificate authority.")
cert: Final = LazyGroup("cert", purpose="Create certificates.")


def _days(text: str) -> int:
    days = int(text)
    if days < 1:
        # Differs from Consul, which creates a CA that has already expired.
        raise CommandError(f"-days must be at least 1, not {days}")
    if days > DAYS_MAX:
        raise CommandError(f"-days must be at most {DAYS_MAX}, not {days}")
    return days


@ca.subcommand(
    "Create a certificate authority",
    "create",
    unsupported={"cluster-id": "this CA is separate from the mesh CA and has no trust domain"},
)
def create_authority(
    additional_name_constraint: tuple[str, ...] = flag(
        "Additional domain to permit with -name-constraint. Can be repeated."
    ),
    common_name: str | None = flag("Name of the CA. Default: a unique one.", "name"),
    days: int = flag("Number of days the CA is valid.", "int", parse=_days, default="1825"),
    domain: str = flag("Domain of the cluster, used in the file names.", default=DOMAIN),
    name_constraint: bool = flag(
        "Restrict the CA to localhost, the cluster domain and the domains given with "
        "-additional-name-constraint. This cannot be added later."
    ),
) -> None:
    """Create a CA in the current directory, saved as DOMAIN-agent-ca.pem and -key.pem.

    Anyone with the CA key can issue server certificates. Do not store it on hosts that run agents.
    """
    from svcmesh.net.tls.certificates import LOCALHOST, create_ca

    certificate, key = (Path(name.replace("#DOMAIN#", domain)) for name in (CA, CA_KEY))
    for path in (certificate, key):
        if os.path.exists(path):
            raise CommandError(f"{path} already exists.")
    # An empty constraint would permit every name.
    additional = _nonempty(additional_name_constraint)
    if additional and not name_constraint:
        echo("Warning: without -name-constraint, the CA can sign for any name", err=True)
    permitted = (*additional, domain, LOCALHOST) if name_constraint else ()
    try:
        pair = create_ca(days=days, permitted=permitted, name=common_name or "")
    except ValueError as error:
        raise CommandError(f"Invalid -common-name or name constraint: {error}") from None
    _save(pair, certificate, key)


@cert.subcommand("Create a certificate", "create")
def create_certificate(
    additional_dnsname: tuple[str, ...] = flag(
        "Additional DNS name, besides localhost. Can be repeated."
    ),
    additional_ipaddress: tuple[str, ...] = flag(
        "Additional IP address, besides 127.0.0.1. Can be repeated."
    ),
    ca: str = flag("The CA's certificate. `#DOMAIN#` stands for -domain.", "path", default=CA),
    cli: bool = flag("Create a certificate for the CLI and other HTTP API clients."),
    client: bool = flag("Create a certificate for a client agent."),
    days: int = flag("Number of days the certificate is valid.", "int", parse=_days, default="365"),
    dc: str = flag("Datacenter. Agents verify it in server certificates.", default="dc1"),
    domain: str = flag("Cluster domain. Agents verify it in server certificates.", default=DOMAIN),
    key: str = flag("The CA's key. `#DOMAIN#` stands for -domain.", "path", default=CA_KEY),
    node: str | None = flag("With -server, add the name NODE.server.DATACENTER.DOMAIN."),
    server: bool = flag("Create a certificate for a server."),
) -> None:
    """Create a certificate and key signed by the CA, such as DC-server-DOMAIN-0.pem.

    Specify one of -server, -client or -cli. The files are written to the current directory with the
    next free number, so existing files are never overwritten.
    """
    from svcmesh.net.tls.certificates import (
        CertificateError,
        CertificatePair,
        Purpose,
        Subject,
        issue_certificate,
        parse_address,
    )

    given = {Purpose.SERVER: server, Purpose.CLIENT: client, Purpose.CLI: cli}
    purposes = [purpose for purpose, is_given in given.items() if is_given]
    if len(purposes) != 1:
        raise CommandError("Please provide either -server, -client, or -cli")
    [purpose] = purposes
    if node and purpose is not Purpose.SERVER:
        raise CommandError("-node requires -server")
    ca_path, key_path = (Path(name.replace("#DOMAIN#", domain)) for name in (ca, key))
    authority = CertificatePair(
        read_file(ca_path, failure="Error reading CA: ", limit=CREDENTIAL_FILE),
        read_file(key_path, failure="Error reading CA key: ", limit=CREDENTIAL_FILE),
    )
    if purpose is Purpose.SERVER:
        echo(SERVER_WARNING)
    echo(f"==> Using {ca_path} and {key_path}")
    try:
        subject = Subject(
            purpose=purpose,
            datacenter=dc,
            domain=domain,
            node=node or "",
            dns_names=_nonempty(additional_dnsname),
            addresses=tuple(map(parse_address, _nonempty(additional_ipaddress))),
        )
        pair = issue_certificate(authority, subject, days=days)
    except CertificateError as error:
        raise CommandError(str(error)) from None
    _save(pair, *_unused_paths(purpose, dc, domain))


def _nonempty(values: tuple[str, ...]) -> tuple[str, ...]:
    """Strip the values and drop empty ones, which scripts pass for optional names."""
    return tuple(filter(None, map(str.strip, values)))


def _unused_paths(purpose: Purpose, dc: str, domain: str) -> tuple[Path, Path]:
    number = 0
    while True:
        prefix = f"{dc}-{purpose.value}-{domain}-{number}"
        certificate, key = Path(f"{prefix}.pem"), Path(f"{prefix}-key.pem")
        if not (os.path.exists(certificate) or os.path.exists(key)):
            return certificate, key
        number += 1


def _save(pair: CertificatePair, certificate: Path, key: Path) -> None:
    for path, content, mode in (
        (certificate, pair.certificate, CERTIFICATE_MODE),
        (key, pair.key, KEY_MODE),
    ):
        try:
            # Never overwrite a file, which may be the only copy of a key.
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.write(content)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from None
        echo(f"==> Saved {path}")
