"""The Consul-compatible HTTP API. One module per area; `parts` is what they work with."""

from svcmesh.api.components import AgentComponents
from svcmesh.api.routes import HttpApi

__all__ = [
    "AgentComponents",
    "HttpApi",
]
