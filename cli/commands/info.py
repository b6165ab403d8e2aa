"""`svcmesh info`: prints an agent's statistics by subsystem."""

from contextlib import suppress

from ..arguments import IGNORED
from ..client import CLIENT, Client, Json, failing
from ..errors import ApiError
from ..flags import command
from ..output import echo
from ..tables import FORMAT, show


@command(arguments=IGNORED)
def info(client: Client = CLIENT, as_json: bool = FORMAT) -> None:
    """Print debugging information for operators."""
    with failing("Error querying agent"):
        agent_self = client.get("/v1/agent/self")
    groups: dict[str, dict[str, Json]] = {
        group: dict(sorted(values.items()))
        for group, values in sorted((agent_self.get("Stats") or {}).items())
    }
    if "consul" in groups and not groups["consul"].get("leader_addr"):
        # Only servers report the leader here. A client agent forwards this request to a server.
        with suppress(ApiError):
            groups["consul"]["leader_addr"] = client.get("/v1/status/leader")
    show(groups, _print, as_json=as_json)


def _print(groups: dict[str, dict[str, Json]]) -> None:
    for group, values in groups.items():
        echo(f"{group}:")
        for key, value in values.items():
            echo(f"\t{key} = {value}")
