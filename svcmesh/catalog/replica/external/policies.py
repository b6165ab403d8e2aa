"""How routing policies from earlier releases differ from other external records."""

from typing import Final

from svcmesh.catalog.records import NodeId

POLICY_SUFFIX: Final = "/routing"
"""Agents of 1.2.0 wrote routing policies as a second origin, whose ID has this suffix."""

IMPORTED_CLOCK: Final = 1
"""The timestamp of a policy from a file of 1.1.0, which has none. It loses to every write."""


def agent_of(writer: str) -> NodeId:
    """Return the node ID of the agent behind an origin's ID, which may be that for policies."""
    return NodeId(writer.removesuffix(POLICY_SUFFIX))
