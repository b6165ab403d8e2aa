"""What an agent says of itself in its gossip tags, and whom it accepts in the LAN and WAN pools.

Tags and admission are those of Consul's pools (gossip protocol, 12), so that a client agent of ours
passes for one of Consul's, and a server for one in the WAN pool. The tag `svcmesh` marks members
that understand our own messages. Without `raft_vsn` Consul takes nobody in the WAN pool for a
server.
"""

from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from gossip.serf.events import Member, MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from gossip.types import Address
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port, parse_uint

CONSUL_PROTOCOL: Final = "2"
RAFT_VERSION: Final = "3"
SERVER_ROLE: Final = "consul"
SERVER_PORT_DEFAULT: Final = 8300
STORE_TAG: Final = "store"
STATE_WITHOUT_GROUP: Final = "-"
"""In place of a group: there is a store, from before groups had names."""
FORMER_TOLD: Final = 2
READS_DIGITS: Final = 6
CLIENT_ROLE: Final = "node"
GUEST_SERVER_TAG: Final = "svcmesh_server"
"""Of a server of ours in a pool of Consul's, whose servers make everybody with their role a voter.
It is a server to us only."""
ENFORCED_TAG: Final = "acls_enforced"
"""With access control: "0" while nobody is refused (`acl.enforce`)."""

BACKUPS_DENIED_TAG: Final = "backups_denied"
"""Set while ACLs deny the snapshot agent's requests to this agent (`agent/backups.py`)."""

CUT_OFF_TAG: Final = "cut_off"
"""Of an agent that no server answers: why, in a word (`store/server_connectivity.py`)."""


def local_tags(
    *,
    version: str,
    node_id: str,
    datacenter: str,
    is_server: bool,
    server_port: int,
    bootstrap: bool,
    bootstrap_expect: int,
    wan_join_port: int,
    wan_join_addr: str,
    has_acls: bool = False,
    enforces_acls: bool = True,
    revision: str = "",
    is_guest: bool = False,
) -> dict[str, str]:
    """Tags of our own member in the LAN pool; all values are text.

    `wan_join_port` is where servers of our own data center find us in the WAN pool, -1 if we are
    not in it; `wan_join_addr` the address, empty if it is that of the LAN. Differs from Consul,
    whose servers always try the LAN's. `revision` is that of the program's source. A guest lives in
    a pool of Consul's, and is not in the WAN pool: Consul's servers would refuse it there.
    """
    tags = {
        "role": SERVER_ROLE if is_server and not is_guest else CLIENT_ROLE,
        "dc": datacenter,
        "segment": "",
        "id": node_id,
        "vsn": CONSUL_PROTOCOL,
        "vsn_min": "2",
        "vsn_max": "3",
        "build": f"{version}:{revision}",
        "acls": "1" if has_acls else "0",
        "svcmesh": version,
    }
    if has_acls and not enforces_acls:
        tags[ENFORCED_TAG] = "0"
    if is_server and is_guest:
        tags[GUEST_SERVER_TAG] = "1"
    if is_server:
        tags["port"] = str(server_port)
        if bootstrap:
            tags["bootstrap"] = "1"
        elif bootstrap_expect > 1:
            tags["expect"] = str(bootstrap_expect)
        if wan_join_port > 0 and not is_guest:
            tags["wan_join_port"] = str(wan_join_port)
            if wan_join_addr:
                tags["wan_join_addr"] = wan_join_addr
    return tags


def wan_tags(lan_tags: Mapping[str, str]) -> dict[str, str]:
    """Tags of a server in the WAN pool, from those in the LAN pool.

    Consul takes nobody for a server who does not say which Raft it speaks.
    """
    left_out = ("wan_join_port", "wan_join_addr", GUEST_SERVER_TAG)
    tags = {key: value for key, value in lan_tags.items() if key not in left_out}
    return tags | {"role": SERVER_ROLE, "raft_vsn": RAFT_VERSION}


def wan_name(node_name: str, datacenter: str) -> str:
    """A server's name in the WAN pool."""
    return f"{node_name}.{datacenter}"


def is_server(tags: Mapping[str, str]) -> bool:
    """Whether these are the tags of a server agent, Consul's included."""
    return tags.get("role") == SERVER_ROLE or GUEST_SERVER_TAG in tags


def is_consul_server(tags: Mapping[str, str]) -> bool:
    """Whether these are the tags of a server that is a real Consul."""
    return is_server(tags) and "svcmesh" not in tags


class StoreTag(NamedTuple):
    """What a server says of its part in the consistent store, in one tag.

    "1", "1:GROUP" or "1:GROUP:FORMER,FORMER": metadata is short.
    """

    reads: int = 0
    """The level that its release can read; 0: one that does not have this tag."""
    group: str = ""
    """The group that it belongs to; empty: none yet."""
    former: tuple[str, ...] = ()
    """The groups that this one succeeds, the latest last."""

    def pack(self) -> str:
        """Write it as the value of a tag."""
        fields = [str(self.reads), self.group, ",".join(self.former[-FORMER_TOLD:])]
        return ":".join(fields).rstrip(":")

    @classmethod
    def unpack(cls, value: str) -> "StoreTag":
        """Read it from the value of a tag, which anybody may have written."""
        reads, _, rest = value.partition(":")
        group, _, former = rest.partition(":")
        if not (reads.isascii() and reads.isdecimal() and len(reads) < READS_DIGITS):
            return cls()
        return cls(int(reads), group, tuple(filter(None, former.split(","))))


NO_STORE_TAG: Final = StoreTag()


def port_of(tags: Mapping[str, str], name: str) -> int | None:
    """The port that a tag names; None if it does not."""
    port = number_of(tags, name)
    return port if port is not None and 0 < port <= PORT_MAX else None


def server_port(tags: Mapping[str, str]) -> int:
    """Where a server takes agent-to-agent RPC."""
    return port_of(tags, "port") or SERVER_PORT_DEFAULT


def number_of(tags: Mapping[str, str], name: str) -> int | None:
    """The number that a tag has; None if it has none. Anybody may be a member, with any tags."""
    try:
        return parse_uint(tags.get(name, ""))
    except ValueError:
        return None


def wan_join_target(member: Member) -> str | None:
    """Where a server of the LAN pool is found in the WAN pool, as a target to join."""
    port = port_of(member.tags, "wan_join_port")
    host = member.tags.get("wan_join_addr") or member.address.host
    try:
        address = ip_address(host)
    except ValueError:
        return None
    if port is None or not is_server(member.tags):
        return None
    return join_host_port(str(address), port)


class LanAdmission:
    """Decides on members of a join, and on every member newly heard of.

    Members without Consul's tags pass: plain Serf agents may take part.
    """

    def __init__(
        self,
        *,
        name: str,
        node_id: str,
        address: Address,
        datacenter: str,
        is_server: bool,
        is_guest: bool = False,
        on_twin: Callable[[Member], None] = lambda _: None,
    ) -> None:
        """`name`, `node_id` and `address` are ours; `on_twin` is told of another with our id.

        `is_guest`: we live in a pool of Consul's, and our tags say so.
        """
        self._name, self._node_id, self._address = name, node_id, address
        self._on_twin = on_twin
        self._datacenter, self._shuns_consul = datacenter, is_server and not is_guest

    def __call__(self, members: Sequence[Member]) -> str | None:
        """The first reason to refuse any of `members`, None to admit them all."""
        return next(filter(None, map(self._refusal, members)), None)

    def _refusal(self, member: Member) -> str | None:
        tags = member.tags
        if member.status is MemberStatus.LEFT or tags.get("role") not in (SERVER_ROLE, CLIENT_ROLE):
            return None
        if tags.get("dc", "") != self._datacenter:
            return f"Member '{member.name}' part of wrong datacenter '{tags.get('dc', '')}'"
        if tags.get("segment", ""):
            return f"Member '{member.name}' part of segment '{tags['segment']}', expected ''"
        is_other = tags.get("id") == self._node_id and member.name != self._name
        # At our own address, or away, it is ourselves under a former name.
        is_former = member.address == self._address or AWAY_TAG in tags
        if is_other and member.status is MemberStatus.ALIVE and not is_former:
            self._on_twin(member)
            return f"Member '{member.name}' has conflicting node ID '{self._node_id}'"
        if self._shuns_consul and is_consul_server(tags):
            # A real Consul server would make us a Raft voter.
            return (
                f"Member '{member.name}' is a Consul server: a svcmesh agent joins such a pool "
                "as a client, without -server, or as a guest with consul.servers"
            )
        return None


class WanAdmission:
    """Admits servers only, under the name that belongs to their data center."""

    def __init__(self, *, name: str, node_id: str, address: Address) -> None:
        """`name` and `address` are ours in the WAN pool."""
        self._name, self._node_id, self._address = name, node_id, address

    def __call__(self, members: Sequence[Member]) -> str | None:
        """The first reason to refuse any of `members`, None to admit them all."""
        return next(filter(None, map(self._refusal, members)), None)

    def _refusal(self, member: Member) -> str | None:
        if member.status is MemberStatus.LEFT:
            return None
        tags = member.tags
        if not is_server(tags) or port_of(tags, "port") is None:
            return f"Member '{member.name}' is not a server"
        if not member.name.endswith(f".{tags.get('dc', '')}"):
            return f"Member '{member.name}' is not named after its datacenter"
        is_other = tags.get("id") == self._node_id and member.name != self._name
        # At our own address it is ourselves under a former name.
        if is_other and member.status is MemberStatus.ALIVE and member.address != self._address:
            return f"Member '{member.name}' has conflicting node ID '{self._node_id}'"
        return None
