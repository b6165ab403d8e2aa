"""`svcmesh reload`."""

from typing import Final

from ..client import CLIENT, Client, failing
from ..flags import command
from ..output import echo

_SECTIONS: Final = (
    ("Changed:", "Applied"),
    ("Requires a restart:", "NeedsRestart"),
    ("Warnings:", "Warnings"),
)


@command()
def reload(client: Client = CLIENT) -> None:
    """Reload the agent's configuration, like SIGHUP.

    The output lists the settings that changed and those that require a restart. If the
    configuration is invalid, nothing changes.
    """
    with failing("Error reloading"):
        # A Consul agent responds without a report.
        report = client.send("PUT", "/v1/agent/reload", [("report", "1")]) or {}
    echo("Configuration reload triggered")
    for title, key in _SECTIONS:
        if lines := report.get(key):
            echo("\n".join(["", title, *(f"    {line}" for line in lines)]))
