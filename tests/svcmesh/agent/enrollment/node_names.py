"""Members and tokens that hold a node name."""

from types import SimpleNamespace
from typing import Any

from gossip.serf.events import MemberStatus
from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord, agent_accessor, token_description
from svcmesh.acl.records import NodeIdentity, Token
from svcmesh.agent.enrollment.names import NodeName, node_name_conflict

CLIENT = JoinTokenRecord("00000001", JoinRole.CLIENT, b"", "")
EPHEMERAL = JoinTokenRecord("00000002", JoinRole.CLIENT, b"", "", is_ephemeral=True)


def member(status: str, name: str = "web", **tags: str) -> Any:
    address = SimpleNamespace(host="10.0.0.7")
    return SimpleNamespace(name=name, status=MemberStatus(status), address=address, tags=tags)


def agent_token(used: JoinTokenRecord, node: str = "web") -> Token:
    description = token_description(f"Agent token of {node}", used)
    return Token(agent_accessor(node, "dc1"), node, description, nodes=(NodeIdentity(node, "dc1"),))


def conflict(used: JoinTokenRecord, status: str, *tokens: Token, **more: Any) -> str:
    members = [member(status)] if status else []
    name = NodeName(name="web", datacenter="dc1", members=members, tokens=tokens, **more)
    return node_name_conflict(name, used)
