"""Suggests instances when a command is given a service ID that the agent does not have."""

from typing import Final

from svcmesh.lib.golang.urls import path_segment
from svcmesh.lib.phrases import join_truncated

from .client import Client
from .errors import ApiError

INSTANCES_SHOWN: Final = 5


def instance_hint(client: Client, given: str, id_flag: str) -> str:
    """Return a "Did you mean" hint with `id_flag` and `-node` for the matching instances.

    An instance matches if its ID or service name is `given`. Return "" if the lookup fails.
    """
    try:
        found = client.get(f"/v1/agent/why/service/{path_segment(given)}")
    except ApiError:
        return ""  # the service does not exist, or the token cannot read it
    flags = [
        f"{id_flag}={one['ServiceID']}"
        + ("" if one["Node"] == found["AskedOf"] else f" -node={one['Node']}")
        for one in found["Instances"]
    ]
    return f" Did you mean: {join_truncated(sorted(flags, key=len), INSTANCES_SHOWN)}"
