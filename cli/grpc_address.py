"""Finds the address of the agent's gRPC server, for Envoy and proxyless gRPC clients."""

from typing import Final

from cli.client import Client, ForbiddenError

GRPC_PORT: Final = 8502
"""The usual one, for who is not told."""


def grpc_address(client: Client) -> str:
    """Where the agent answers by gRPC; empty: nowhere.

    Raises:
        ApiError: It does not say.
    """
    try:
        port = client.get("/v1/agent/self")["DebugConfig"].get("GRPCPort", 0)
    except ForbiddenError:
        port = GRPC_PORT  # Who may have a certificate need not see the agent's settings.
    return f"{client.host}:{port}" if port > 0 else ""
