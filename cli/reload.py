"""`svcmesh reload`."""

from typing import Final

from cli.client import CLIENT, Client, failing
from cli.flags import command
from cli.output import say

_SECTIONS: Final = (
    ("Changed:", "Applied"),
    ("Not changed before a restart:", "NeedsRestart"),
    ("Warnings:", "Warnings"),
)


@command()
def reload(args: tuple[str, ...], client: Client = CLIENT) -> None:
    """Tell a running agent to read its configuration again, as SIGHUP does.

    Says setting by setting what has changed, and what cannot before a restart. When a file is
    wrong, nothing changes.
    """
    with failing("Error reloading"):
        # A Consul agent answers without a report.
        report = client.send("PUT", "/v1/agent/reload", [("report", "1")]) or {}
    say("Configuration reload triggered")
    for title, key in _SECTIONS:
        if lines := report.get(key):
            say("\n".join(["", title, *(f"    {line}" for line in lines)]))
