"""`svcmesh validate`: whether an agent would take these configuration files."""

from datetime import UTC, datetime
from typing import Final

from cli.errors import CommandError
from cli.flags import command, flag
from cli.output import say

EXPIRED_STATUS: Final = 2


@command(arguments="FILE_OR_DIRECTORY...")
def validate(
    args: tuple[str, ...],
    quiet: bool = flag("Print nothing when the configuration is valid."),
    config_format: str | None = flag(
        "Language of the files, whatever their extensions.", "json|hcl"
    ),
) -> None:
    """Read configuration files and folders as the agent would, without starting it.

    Give all files that the agent will get: parts of a configuration are not valid by themselves.

    The exit code is 1 if it would not start, and 2 if it would, but with a certificate that has
    expired, so that others refuse it.
    """
    # Imported here: with the flags wrong, it is not needed.
    from svcmesh.config import load_config
    from svcmesh.config.net_settings import tls_settings
    from svcmesh.errors import ConfigError
    from svcmesh.net.tls.contexts import TlsMaterial

    if not args:
        raise CommandError("Must specify at least one config file or directory")
    try:
        config = load_config({"config-format": config_format}, args)
        # This also validates the content of the certificate files.
        certificates = TlsMaterial(tls_settings(config)).certificates
    except ConfigError as error:
        raise CommandError(f"Config validation failed: {error}") from None
    for warning in config.warnings:
        say(warning, err=True)
    now = datetime.now(UTC)
    if ended := [one.path for one in certificates if one.expires_utc <= now]:
        text = f"The agent would start, but others refuse it: expired is {', '.join(ended)}"
        raise CommandError(text, status=EXPIRED_STATUS)
    if not quiet:
        say("Configuration is valid!")
