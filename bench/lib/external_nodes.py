"""Fills the catalog of svcmesh or Consul with external nodes, through the HTTP API."""

from collections.abc import Sequence

from bench.lib.agents import Agent

INSTANCES_PER_NODE = 20
"""A node and its instances must fit in one transaction, which Consul limits to 64 operations."""


def register_external(server: Agent, services: Sequence[str], instances_each: int) -> None:
    """Register instances with one passing check each, of at least `INSTANCES_PER_NODE` services."""
    names = [*services] * instances_each
    for number, first in enumerate(range(0, len(names), INSTANCES_PER_NODE)):
        host = {"Node": f"node-{number}"}
        node = {**host, "Address": f"10.0.{number >> 8}.{number & 255}"}
        operations: list[object] = [{"Node": {"Verb": "set", "Node": node}}]
        for name in names[first : first + INSTANCES_PER_NODE]:
            service = {"ID": name, "Service": name, "Port": 8000}
            check = {**host, "CheckID": name, "Name": name, "ServiceID": name, "Status": "passing"}
            operations.append({"Service": {"Verb": "set", **host, "Service": service}})
            operations.append({"Check": {"Verb": "set", "Check": check}})
        server.http("/v1/txn", "PUT", operations)
