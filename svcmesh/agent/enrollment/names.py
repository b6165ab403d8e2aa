"""Decides whether a joining host may have a node name or a datacenter name. No I/O.

The member list alone cannot free a name: a restarted server does not know failed members, and any
holder of the gossip key can mark a member as left. An ACL token with the node's identity therefore
keeps the name in use.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip.serf.events import Member, MemberStatus
from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord, agent_accessor, is_ephemeral
from svcmesh.acl.records import Role, Token
from svcmesh.acl.templates import NODE_TEMPLATE

UNSEEN_S: Final = 600.0
"""An ephemeral node that the leader has not seen for this long loses its name to a new host."""

_ALIVE: Final = (MemberStatus.ALIVE, MemberStatus.LEAVING)


class NodeName(Struct, frozen=True, kw_only=True):
    """A lowercase node name, and everything that uses it."""

    name: str
    datacenter: str
    members: Sequence[Member] = ()
    tokens: Sequence[Token] = ()
    """The ACL tokens with the node's identity, including the one that enrollment created."""
    is_raft_peer: bool = False
    is_external: bool = False
    unseen_s: float = 0.0
    """For an ephemeral node, how long the leader has not seen it alive."""


def node_name_conflict(node: NodeName, used: JoinTokenRecord) -> str:
    """Return why the holder of the join token `used` cannot have the name, or "" if it can.

    If it can, the node's agent token from an earlier enrollment may be replaced.
    """
    name = node.name
    if alive := next((one for one in node.members if one.status in _ALIVE), None):
        return f"The name {name} belongs to a live node ({alive.address.host}). Use -node."
    if node.is_external:
        return f"The name {name} belongs to an external node. Use -node, or deregister that node."
    if not node.is_raft_peer and _may_replace(node, used):
        return ""
    commands = [f"svcmesh acl token delete -id={token.id}" for token in node.tokens]
    if failed := next((one for one in node.members if one.status is MemberStatus.FAILED), None):
        holder = f"a failed node ({failed.address.host})"
        commands.insert(0, f"svcmesh force-leave {failed.name}")
    elif node.is_raft_peer:
        holder = "a Raft peer"
        commands.insert(0, "svcmesh operator raft remove-peer -id=ID")
    elif node.tokens:
        holder = "a node that has an ACL token"
    else:
        return ""
    return (
        f"The name {name} belongs to {holder}. Use -node, or if that host is gone: "
        + " && ".join(commands)
    )


def should_wait(node: NodeName, used: JoinTokenRecord, *, node_id: str) -> bool:
    """Return whether a host should wait for the live member that has the name to fail.

    That member may be an ephemeral host that was just killed, or the stopped agent of the joining
    host itself, whose ID is `node_id`.
    """
    alive = [member for member in node.members if member.status in _ALIVE]
    if any(member.tags.get("id") == node_id for member in alive):
        return True
    once_gone = replace(node, members=(), unseen_s=UNSEEN_S)
    return bool(alive and node.tokens) and not node_name_conflict(once_gone, used)


def _may_replace(node: NodeName, used: JoinTokenRecord) -> bool:
    """Return whether the name's only token is from an enrollment that `used` may supersede."""
    if [token.id for token in node.tokens] != [agent_accessor(node.name, node.datacenter)]:
        return False
    statuses = {member.status for member in node.members}
    if is_ephemeral(node.tokens[0], node.datacenter):
        is_gone = not statuses.isdisjoint((MemberStatus.FAILED, MemberStatus.LEFT))
        return used.is_ephemeral and (is_gone or node.unseen_s >= UNSEEN_S)
    return used.role is JoinRole.SERVER and statuses == {MemberStatus.LEFT}


def tokens_of_node(
    name: str, datacenter: str, tokens: Iterable[Token], roles: Iterable[Role]
) -> list[Token]:
    """Return the tokens that have a node's identity, directly or through a role.

    The token that enrollment created for the node is included even if it has been edited.
    """

    def has_identity(holder: Token | Role) -> bool:
        return any(
            (one.node.lower(), one.datacenter.lower()) == (name, datacenter) for one in holder.nodes
        ) or any(
            (use.template, use.variable.lower()) == (NODE_TEMPLATE.name, name)
            and (not use.datacenters or datacenter in map(str.lower, use.datacenters))
            for use in holder.templates
        )

    own = agent_accessor(name, datacenter)
    role_ids = {role.id for role in roles if has_identity(role)}
    return [
        token
        for token in tokens
        if token.id == own or has_identity(token) or not role_ids.isdisjoint(token.roles)
    ]


def datacenter_name_conflict(name: str, wan: Iterable[Member], replication: Token | None) -> str:
    """Return why a new datacenter cannot have the name, or "" if it can.

    `wan` has all WAN members, and `replication` is the name's replication token, if there is one.
    """
    members = [member for member in wan if member.tags.get("dc", "").lower() == name]
    if any(member.status in _ALIVE for member in members):
        return (
            f"The datacenter {name} exists already. Use a different -datacenter, or add this host "
            "to it with -join -server."
        )
    failed = [member for member in members if member.status is MemberStatus.FAILED]
    commands = [f"svcmesh force-leave {member.name}" for member in failed]
    if replication is not None:
        commands.append(f"svcmesh acl token delete -id={replication.id}")
    if not commands:
        return ""
    return (
        f"The datacenter name {name} is in use. Use a different -datacenter, or if that "
        f"datacenter is gone: {' && '.join(commands)}"
    )
