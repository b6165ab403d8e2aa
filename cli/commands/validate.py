"""`svcmesh validate`: validates agent configuration files."""

import os
import sys
from datetime import UTC, datetime
from typing import Final

from ..errors import CommandError
from ..flags import command, flag, reject_empty_arguments
from ..output import echo

EXPIRED_STATUS: Final = 2
FRAGMENT_HINT: Final = (
    "validate checks an agent's complete configuration. If this is only a part of it, such as a "
    "service definition, pass the whole configuration directory."
)


@command(arguments="FILE_OR_DIRECTORY...")
def validate(
    args: tuple[str, ...],
    quiet: bool = flag("Print nothing when the configuration is valid."),
    config_format: str | None = flag(
        "Format of the files, regardless of their extensions.", "json|hcl"
    ),
) -> None:
    """Validate configuration files and directories without starting an agent.

    Pass the agent's complete configuration, because a fragment may not be valid on its own.

    The exit code is 1 if the agent would not start. It is 2 if the agent would start with an
    expired certificate, which other agents reject.

    Under the name `consul`, a missing TLS file is only a warning, because deployment tools validate
    before they copy the certificates.
    """
    # Lazy import: not needed for the help or for flag errors.
    from svcmesh.agent.mesh.first_ca import first_ca_config
    from svcmesh.agent.rpc.server_certificate import check_tls_files
    from svcmesh.config import load_config
    from svcmesh.config.missing_tls_files import without_missing_tls_files
    from svcmesh.errors import ConfigError

    reject_empty_arguments(args, "FILE_OR_DIRECTORY")
    if not args:
        raise CommandError("Must specify at least one config file or directory")
    try:
        config = load_config({"config-format": config_format}, args)
        # systemd sets MAINPID for a unit's reload command, which must fail if the reload would.
        if os.path.basename(sys.argv[0]) == "consul" and "MAINPID" not in os.environ:
            config, missing = without_missing_tls_files(config)
            for file in missing:
                echo(f"Warning: {file} is missing. The agent will not start without it.", err=True)
        certificates = check_tls_files(config)
        first_ca_config(config)
    except ConfigError as error:
        hint = f"\n{FRAGMENT_HINT}" if str(error) == "data_dir cannot be empty" else ""
        raise CommandError(f"Config validation failed: {error}{hint}") from None
    for warning in config.warnings:
        echo(warning, err=True)
    now = datetime.now(UTC)
    if expired := [one for one in certificates if one.expires_utc <= now]:
        # Peers ignore a certificate in the chain that they do not need, such as an old root.
        verb = "may" if all(one.position > 1 for one in expired) else "would"
        where = ", ".join(one.location for one in expired)
        text = f"The agent would start, but peers {verb} reject it. Expired: {where}"
        raise CommandError(text, status=EXPIRED_STATUS)
    if not quiet:
        echo("Configuration is valid!")
