"""The logs in which agents number their writes of routing policies.

Policies are external records, but each agent run writes them as a separate origin. Client agents
save only policies, and a saved log is useful only if it is complete: its version then tells a
policy that was deleted long ago from one that has not arrived yet (see `external.py`). To agents of
earlier releases, such an origin is one more writer.

Agents of 1.1.0 write policies into their ordinary log. A client agent saves those without a
version, and they replicate like records that arrived out of order.
"""

from typing import Final

from svcmesh.catalog.records import Kind, NodeId
from svcmesh.catalog.replica.entries import Origin, RecordKey

_SUFFIX: Final = "/routing"

IMPORTED_CLOCK: Final = 1
"""The timestamp of a policy from a file of 1.1.0, which has none. It loses to every write."""


def is_policy(key: RecordKey) -> bool:
    return key.kind == Kind.ROUTING


def policy_origin(run: Origin) -> Origin:
    """Return the origin under which an agent run writes routing policies."""
    return Origin(NodeId(run.node_id + _SUFFIX), run.epoch)


def is_policy_origin(origin: Origin) -> bool:
    return origin.node_id.endswith(_SUFFIX)


def agent_of(writer: str) -> NodeId:
    """Return the node ID of the agent behind an origin's ID, which may be that for policies."""
    return NodeId(writer.removesuffix(_SUFFIX))
