"""`/v1/connect/...`, `/v1/agent/connect/...` and `/v1/config`: the service mesh."""

from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.mesh import agent, ca, entries, intentions, seen

__all__ = ["add_routes"]


def add_routes(endpoints: Endpoints) -> None:
    for module in agent, ca, entries, intentions, seen:
        module.add_routes(endpoints)
