"""How an agent that cannot start says so: to people, to the journal, to a service manager."""

import logging
import sys
from typing import Final

from svcmesh.agent.notify import is_managed
from svcmesh.errors import ConfigError
from svcmesh.lib.phrases import harmless
from svcmesh.telemetry.logs import is_read_by_journal, with_priority

CONFIG_STATUS: Final = 78
"""EX_CONFIG of sysexits.h: trying again is of no use before somebody has mended a file."""


def refusal_text(why: str) -> str:
    """What goes to standard error."""
    text = harmless(f"==> {why}")
    return with_priority(text, logging.ERROR) if is_read_by_journal(sys.stderr) else text


def refusal_status(error: Exception) -> int:
    """The exit code: 1, as Consul's, but a service manager is told what it should not repeat.

    While a host starts, its network, a mount or the system's log may only be late.
    """
    # Imported here: an agent that starts has it from elsewhere.
    from ssl import SSLError

    cause = error.__cause__
    is_late = isinstance(cause, OSError) and not isinstance(cause, SSLError)
    is_final = isinstance(error, ConfigError) and not is_late
    return CONFIG_STATUS if is_final and is_managed() else 1
