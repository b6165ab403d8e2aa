"""`svcmesh acl token usage`: shows when and where tokens were last seen."""

from collections.abc import Iterator
from datetime import datetime
from functools import partial
from typing import Final

from svcmesh.lib.phrases import format_count, join_truncated

from ...client import Json, NotFoundError, failing
from ...errors import CommandError
from ...flags import command
from ...output import echo_lines
from ...tables import show
from .kinds import TOKEN, TOKEN_ID
from .records import RECORDS_WITH_FORMAT, Records

TIMES_MAX: Final = 3
NAMES_MAX: Final = 10
"""The limits for each token in the list of all tokens."""


@command(flags=TOKEN_ID)
def usage(records: Records = RECORDS_WITH_FORMAT, **flags: object) -> None:
    """Show when each token was last seen, and by the agents of which hosts.

    The command covers one datacenter. Times are rounded down to the minute, and a use can take 30
    seconds to appear. An agent's own tokens are shown as "configured", without a time. With
    -accessor-id, the command lists all hosts of that token.

    A token that was not seen may still be needed: by an idle program, in another datacenter, or on
    a host without a report. See docs/operate/acl.md.
    """
    is_selected = any(flags.values())
    query = [("accessor", records.find(TOKEN, flags))] if is_selected else []
    with failing("Error retrieving the token usage"):
        try:
            found = records.get("usage", query)
        except NotFoundError as error:
            if "ACL not found" in str(error):
                raise
            raise CommandError(
                "Error retrieving the token usage: this agent and the leader must be svcmesh 2.2 "
                "or later"
            ) from None
    show(found, partial(_print, is_complete=is_selected), as_json=records.as_json)


def _print(found: Json, *, is_complete: bool) -> None:
    for token in found["Tokens"]:
        about = f" ({token['Description']})" if token["Description"] else ""
        echo_lines(f"{token['AccessorID']}{about}", *_describe(token, is_complete=is_complete), "")
    echo_lines(
        f"The agents of {found['Datacenter']} have all been recording since "
        f"{_format_time(found['Since'])}. A use can take 30 seconds to appear."
    )
    if found["Unknown"]:
        echo_lines(
            f"No report from {join_truncated(found['Unknown'], NAMES_MAX)}: down, unreachable, "
            "older than 2.2, or no token for their node. Their uses are missing."
        )


def _describe(token: Json, *, is_complete: bool) -> Iterator[str]:
    def names(nodes: list[str]) -> str:
        return ", ".join(nodes) if is_complete else join_truncated(nodes, NAMES_MAX)

    if token["Configured"]:
        yield f"  configured on {names(token['Configured'])}"
    uses = token["Seen"] if is_complete else token["Seen"][:TIMES_MAX]
    for use in uses:
        origin = ", forwarded by another agent or datacenter" if use["Forwarded"] else ""
        yield f"  last seen {_format_time(use['Time'])} on {names(use['Nodes'])}{origin}"
    if earlier_count := sum(len(use["Nodes"]) for use in token["Seen"][len(uses) :]):
        yield f"  earlier on {format_count(earlier_count, 'host')}, which -accessor-id lists"
    if not (token["Configured"] or uses):
        yield "  none seen"


def _format_time(text: str) -> str:
    return f"{datetime.fromisoformat(text):%Y-%m-%d %H:%M} UTC"
