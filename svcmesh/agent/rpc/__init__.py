"""The agent's RPC client and server, with their authorization and TLS certificates."""
