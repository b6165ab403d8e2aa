"""Formats startup errors and chooses the exit code."""

import logging
import sys
from typing import Final

from svcmesh.errors import ConfigError
from svcmesh.lib.phrases import replace_unprintable
from svcmesh.lib.service_manager import is_managed
from svcmesh.telemetry.logs import is_read_by_journal, with_priority

CONFIG_STATUS: Final = 78
"""EX_CONFIG from sysexits.h: restarting cannot help until the configuration is fixed."""


def startup_error_text(reason: str) -> str:
    """Format a startup error for stderr, with a priority prefix if stderr is the journal."""
    text = replace_unprintable(f"==> {reason}")
    return with_priority(text, logging.ERROR) if is_read_by_journal(sys.stderr) else text


def startup_exit_code(error: Exception) -> int:
    """Return the exit code for a startup error: 1, as in Consul, or `CONFIG_STATUS`.

    Under a service manager, a `ConfigError` gives `CONFIG_STATUS`, which prevents a restart. Errors
    caused by an `OSError` other than `SSLError` still give 1, because the network, a mount or
    syslog may not be up yet during boot.
    """
    # Imported lazily, so that importing this module stays cheap.
    from ssl import SSLError

    cause = error.__cause__
    is_transient = isinstance(cause, OSError) and not isinstance(cause, SSLError)
    is_permanent = isinstance(error, ConfigError) and not is_transient
    return CONFIG_STATUS if is_permanent and is_managed() else 1
