"""Finds the address of the agent's gRPC server, for Envoy and proxyless gRPC clients."""

from typing import Final

from cli.client import Client, ForbiddenError, HttpStatusError
from cli.output import echo
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment

DEFAULT_PORT: Final = 8502
SHAPE: Final = {"Addresses": [str], "Port": int}
WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104 -- compared, not bound


def grpc_address(client: Client, service: str) -> str:
    """Return the agent's gRPC address, or an empty string if gRPC is disabled.

    The token needs the permission to fetch the certificate of `service`, or `agent:read`.

    Raises:
        ApiError: The agent does not respond.
    """
    try:
        found = client.get(f"/v1/agent/connect/grpc/{path_segment(service)}", shape=SHAPE)
        hosts, port = found["Addresses"], found["Port"]
    except HttpStatusError:
        # Consul and earlier releases do not have that endpoint.
        hosts, port = [], _configured_port(client)
    if port <= 0:
        return ""
    is_same_host = not hosts or any(host in (client.host, *WILDCARDS) for host in hosts)
    return join_host_port(client.host if is_same_host else hosts[0], port)


def _configured_port(client: Client) -> int:
    try:
        return int(client.get("/v1/agent/self")["DebugConfig"].get("GRPCPort", 0))
    except ForbiddenError:
        echo(
            f"Warning: the token may not read the agent's gRPC port; assuming {DEFAULT_PORT}",
            err=True,
        )
        return DEFAULT_PORT
