"""The text that the log and `doctor` show when two clusters have one datacenter name. No I/O."""

from collections.abc import Sequence
from shlex import quote
from typing import Final

from svcmesh.cluster.wan.topology import DcServer

ADVICE: Final = (
    "If the new cluster replaces one that had already stopped, wait until the old servers have "
    "failed. If it replaces a running one, make the old servers leave. Otherwise, give it its own "
    "name: set datacenter on its agents, reissue any TLS server certificates for that name, and "
    "restart the agents"
)


def describe_shared_name(
    servers: Sequence[DcServer], holders: Sequence[DcServer], *, is_own: bool
) -> str:
    """Describe the clusters of `servers`, of which only `holders` get the name's requests.

    `is_own` means that the name is that of the local datacenter.
    """
    hosts = {one.store.group: one.address[0] for one in servers}
    used = {one.store.group for one in holders}
    if not used:
        effect = "this server cannot tell which is meant, so its requests for that name fail"
    elif is_own or len(used) > 1:
        effect = "requests go to only one of them"
    else:
        effect = f"this server uses the one at {hosts[used.pop()]}"
    return (
        f"{len(hosts)} clusters in the WAN pool have this name, with servers at "
        f"{' and '.join(sorted(hosts.values()))}, and {effect}. {ADVICE}"
    )


def describe_withheld_name(lost: Sequence[str]) -> str:
    """Say how to give a name to another cluster. `lost` has the WAN names of its failed servers."""
    commands = " && ".join(f"svcmesh force-leave -wan {quote(one)}" for one in sorted(lost))
    return (
        "its servers are down, and requests fail instead of going to another cluster that has "
        f"the same name. If that cluster replaces them, run `{commands}`"
    )
