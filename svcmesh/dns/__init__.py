"""Connects the `dnsserver` package to the agent's catalog, prepared queries and ACLs."""
