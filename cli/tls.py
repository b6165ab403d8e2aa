"""`svcmesh tls`: makes a certificate authority, and certificates for agents and people.

Needs no agent. Files are named as Consul's are; private keys are readable by their owner only.
"""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cli.errors import CommandError
from cli.flags import flag
from cli.groups import Lazy, LazyGroup
from cli.inputs import read_file
from cli.output import say
from svcmesh.lib.files import CREDENTIAL_FILE

if TYPE_CHECKING:
    from svcmesh.net.tls.certificates import Pair, Purpose

DOMAIN: Final = "consul"
"""Consul's default. Agents accept names in `domain` and in `alt_domain`, which is `consul.`."""
CA, CA_KEY = "{}-agent-ca.pem", "{}-agent-ca-key.pem"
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
        "ca": Lazy("cli.tls", "ca", "Make certificate authorities"),
        "cert": Lazy("cli.tls", "cert", "Make certificates"),
    },
    purpose="Make certificates for TLS between agents and for HTTPS.",
)
ca: Final = LazyGroup("ca", purpose="Make a certificate authority.")
cert: Final = LazyGroup("cert", purpose="Make certificates.")


def _days(text: str) -> int:
    days = int(text)
    if days < 1:
        # Differs from Consul, which makes a CA that has expired.
        raise CommandError(f"-days must be at least 1, not {days}")
    return days


@ca.subcommand("Make a certificate authority", "create")
def create_authority(
    additional_name_constraint: tuple[str, ...] = flag(
        "With -name-constraint: one more domain that certificates may be for. Can be repeated."
    ),
    days: int = flag("Days that the CA is valid.", "int", parse=_days, default="1825"),
    domain: str = flag("Domain of the cluster, in the file names.", default=DOMAIN),
    name_constraint: bool = flag(
        "Certificates of this CA are only good for names in -domain, localhost and those of "
        "-additional-name-constraint. Cannot be added later."
    ),
) -> None:
    """Make a certificate authority in this folder: DOMAIN-agent-ca.pem and -key.pem.

    Whoever has the key can make servers. Keep it off the hosts of the agents.
    """
    from svcmesh.net.tls.certificates import LOCALHOST, make_authority

    certificate, key = (Path(name.format(domain)) for name in (CA, CA_KEY))
    for path in (certificate, key):
        if os.path.exists(path):
            raise CommandError(f"{path} already exists.")
    permitted = (*additional_name_constraint, domain, LOCALHOST) if name_constraint else ()
    made = make_authority(days=days, permitted=permitted)
    _save(made, certificate, key)


@cert.subcommand("Make a certificate", "create")
def create_certificate(
    additional_dnsname: tuple[str, ...] = flag(
        "One more DNS name, besides localhost. Can be repeated."
    ),
    additional_ipaddress: tuple[str, ...] = flag(
        "One more IP address, besides 127.0.0.1. Can be repeated."
    ),
    ca: str | None = flag("The CA's certificate. Default: DOMAIN-agent-ca.pem.", "path"),
    cli: bool = flag("For people and programs that call the HTTP API."),
    client: bool = flag("For agents that are no servers."),
    days: int = flag("Days that it is valid.", "int", parse=_days, default="365"),
    dc: str = flag("Data center; of a server, it is checked.", default="dc1"),
    domain: str = flag("Domain of the cluster; of a server, it is checked.", default=DOMAIN),
    key: str | None = flag("The CA's key. Default: DOMAIN-agent-ca-key.pem.", "path"),
    node: str | None = flag("With -server: also for the name NODE.server.DATACENTER.DOMAIN."),
    server: bool = flag("For servers."),
) -> None:
    """Make a certificate, signed by the CA in this folder: DC-server-DOMAIN-0.pem and -key.pem.

    One of -server, -client and -cli says for whom. Numbers go up; nothing is overwritten.
    """
    from svcmesh.net.tls.certificates import (
        CertificateError,
        Pair,
        Purpose,
        Subject,
        make_certificate,
        parse_address,
    )

    given = {Purpose.SERVER: server, Purpose.CLIENT: client, Purpose.CLI: cli}
    purposes = [purpose for purpose, is_given in given.items() if is_given]
    if len(purposes) != 1:
        raise CommandError("Please provide either -server, -client, or -cli")
    [purpose] = purposes
    if node and purpose is not Purpose.SERVER:
        raise CommandError("-node requires -server")
    ca_path = Path(ca or CA.format(domain))
    key_path = Path(key or CA_KEY.format(domain))
    authority = Pair(
        read_file(ca_path, failure="Error reading CA: ", limit=CREDENTIAL_FILE),
        read_file(key_path, failure="Error reading CA key: ", limit=CREDENTIAL_FILE),
    )
    if purpose is Purpose.SERVER:
        say(SERVER_WARNING)
    say(f"==> Using {ca_path} and {key_path}")
    try:
        subject = Subject(
            purpose=purpose,
            datacenter=dc,
            domain=domain,
            node=node or "",
            dns_names=additional_dnsname,
            addresses=tuple(map(parse_address, additional_ipaddress)),
        )
        made = make_certificate(authority, subject, days=days)
    except CertificateError as error:
        raise CommandError(str(error)) from None
    _save(made, *_unused_paths(purpose, dc, domain))


def _unused_paths(purpose: "Purpose", dc: str, domain: str) -> tuple[Path, Path]:
    number = 0
    while True:
        prefix = f"{dc}-{purpose.value}-{domain}-{number}"
        certificate, key = Path(f"{prefix}.pem"), Path(f"{prefix}-key.pem")
        if not (os.path.exists(certificate) or os.path.exists(key)):
            return certificate, key
        number += 1


def _save(made: "Pair", certificate: Path, key: Path) -> None:
    for path, content, mode in (
        (certificate, made.certificate, CERTIFICATE_MODE),
        (key, made.key, KEY_MODE),
    ):
        try:
            # Never over an existing file, which may be the only copy of a key.
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.write(content)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from None
        say(f"==> Saved {path}")
