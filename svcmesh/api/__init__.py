"""The Consul-compatible HTTP API, with one module per group of endpoints.

Handlers reach the rest of the agent through `AgentComponents`.
"""

from svcmesh.api.components import AgentComponents
from svcmesh.api.routes import HttpApi

__all__ = [
    "AgentComponents",
    "HttpApi",
]
