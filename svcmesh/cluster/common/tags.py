"""This agent's gossip tags, and the admission checks of the LAN and WAN pools.

Both follow Consul (gossip protocol, section 12), so Consul accepts a svcmesh client agent in its
LAN pool. The tag `svcmesh` marks members that understand svcmesh's own messages. Its value is
svcmesh's version, whereas `build` has the Consul version that clients compare. As in Consul,
servers in the WAN pool have `raft_vsn`.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple

from gossip.serf.events import Member, MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from gossip.types import Address
from svcmesh.lib.compatibility import CONSUL_VERSION
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port, parse_uint

CONSUL_PROTOCOL: Final = "2"
RAFT_VERSION: Final = "3"
SERVER_ROLE: Final = "consul"
SERVER_PORT_DEFAULT: Final = 8300
STORE_TAG: Final = "store"
STATE_WITHOUT_GROUP: Final = "-"
"""The placeholder cluster ID of a store that was created before cluster IDs existed."""
FORMER_IDS_MAX: Final = 2
VERSION_DIGITS: Final = 6
CLIENT_ROLE: Final = "node"
COEXISTENCE_SERVER_TAG: Final = "svcmesh_server"
"""Marks a svcmesh server in coexistence mode.

It cannot use the server role, because Consul servers add every member with that role as a Raft
voter.
"""
ENFORCED_TAG: Final = "acls_enforced"
"""With ACLs enabled, "0" while they are not enforced (`acl.enforce`)."""
ALLOW_TAG: Final = "acls_allow"
"""With ACLs enabled, set if `acl.default_policy` is "allow"."""
PEER_CHECK_TAG: Final = "acls_peer"
"""With ACLs enabled, set if the agent compares tokens with its peers (`acl/peer_check.py`)."""
KEY_LIST_TAG: Final = "acls_list"
"""On a server, "1" if `acl.enable_key_list_policy` is set."""
SESSION_TTL_TAG: Final = "ttl_min"
"""On a server that has changed `session_ttl_min`, its value in milliseconds."""

BACKUPS_DENIED_TAG: Final = "backups_denied"
"""Set while ACLs deny the snapshot agent's requests to this agent (`agent/acl/backups.py`)."""

BOOT_TAG: Final = "boot"
"""After a reboot, the first catalog epoch since then (`catalog/replica/reboots.py`)."""

CUT_OFF_TAG: Final = "cut_off"
"""A reason code, set while the agent cannot reach any server (`server_connectivity.py`)."""

DUPLICATE_TAG: Final = "duplicate"
"""The address and name of another running agent with this node's ID (`lan/duplicate_ids.py`)."""

_POOL_PORTS: Final = "by default, `join` needs port 8301, and `join -wan` a server's port 8302"

OLDEST_SUPPORTED_RELEASE: Final = "2.0.0"
"""The oldest release whose agents work together with this one."""
_MINOR_RELEASE: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})\.")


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
    allows_by_default: bool = False,
    revision: str = "",
    is_coexisting: bool = False,
) -> dict[str, str]:
    """Build this agent's tags for the LAN pool.

    `wan_join_port` is this server's WAN gossip port, or -1 if it is not in the WAN pool.
    `wan_join_addr` is its WAN address, or empty if that equals the LAN address. Differs from
    Consul, whose servers always try the LAN address. `revision` is the source revision. In
    coexistence mode (`is_coexisting`), a server advertises the client role.
    """
    tags = {
        "role": SERVER_ROLE if is_server and not is_coexisting else CLIENT_ROLE,
        "dc": datacenter,
        "segment": "",
        "id": node_id,
        "vsn": CONSUL_PROTOCOL,
        "vsn_min": "2",
        "vsn_max": "3",
        "build": f"{CONSUL_VERSION}:{revision}",
        "acls": "1" if has_acls else "0",
        "svcmesh": version,
    }
    if has_acls and allows_by_default:
        tags[ALLOW_TAG] = "1"
    if has_acls and not enforces_acls:
        tags[ENFORCED_TAG] = "0"
    if is_server and is_coexisting:
        tags[COEXISTENCE_SERVER_TAG] = "1"
    if is_server:
        tags["port"] = str(server_port)
        if bootstrap:
            tags["bootstrap"] = "1"
        elif bootstrap_expect > 1:
            tags["expect"] = str(bootstrap_expect)
        if wan_join_port > 0:
            tags["wan_join_port"] = str(wan_join_port)
            if wan_join_addr:
                tags["wan_join_addr"] = wan_join_addr
    return tags


def wan_tags(lan_tags: Mapping[str, str]) -> dict[str, str]:
    """Derive a server's WAN pool tags from its LAN pool tags.

    Consul only recognizes a server that advertises its Raft protocol version.
    """
    left_out = ("wan_join_port", "wan_join_addr", COEXISTENCE_SERVER_TAG, BOOT_TAG, PEER_CHECK_TAG)
    tags = {key: value for key, value in lan_tags.items() if key not in left_out}
    return tags | {"role": SERVER_ROLE, "raft_vsn": RAFT_VERSION}


def is_wan_member(member: Member) -> bool:
    """Return whether `member` has the name and tags that a svcmesh server uses in the WAN pool."""
    tags = member.tags
    return "svcmesh" in tags and "raft_vsn" in tags and member.name.endswith(f".{tags.get('dc')}")


def wan_name(node_name: str, datacenter: str) -> str:
    """Return a server's name in the WAN pool: `NODE.DATACENTER`."""
    return f"{node_name}.{datacenter}"


def is_server(tags: Mapping[str, str]) -> bool:
    """Return whether these gossip tags belong to a svcmesh or Consul server."""
    return tags.get("role") == SERVER_ROLE or COEXISTENCE_SERVER_TAG in tags


def is_consul_server(tags: Mapping[str, str]) -> bool:
    """Return whether these gossip tags belong to a server that runs Consul, not svcmesh."""
    return is_server(tags) and "svcmesh" not in tags


def denies_by_default(tags: Mapping[str, str]) -> bool:
    """Return whether these tags belong to a svcmesh agent that enforces the policy "deny"."""
    is_enforced = "svcmesh" in tags and tags.get("acls") == "1" and tags.get(ENFORCED_TAG) != "0"
    return is_enforced and ALLOW_TAG not in tags


def is_hub(tags: Mapping[str, str]) -> bool:
    """Return whether these gossip tags belong to a server that relays past firewalls."""
    return is_server(tags) and runs_supported_release(tags)


def is_too_old(version: str) -> bool:
    """Return whether a version in the tag `svcmesh` is older than `OLDEST_SUPPORTED_RELEASE`."""
    return is_older(version, than=OLDEST_SUPPORTED_RELEASE)


def is_older(version: str, *, than: str) -> bool:
    """Return whether `version` belongs to an earlier minor release.

    An unreadable version does not, because a later release may have another format.
    """
    return () < _minor_release(version) < _minor_release(than)


@lru_cache(maxsize=64)
def _minor_release(version: str) -> tuple[int, ...]:
    """Return the major and the minor number of `version`, or nothing if it is unreadable."""
    found = _MINOR_RELEASE.match(version)
    return tuple(map(int, found.groups())) if found else ()


def runs_supported_release(tags: Mapping[str, str]) -> bool:
    """Return whether these tags belong to a svcmesh agent that works with this release."""
    return "svcmesh" in tags and not is_too_old(tags["svcmesh"])


class StoreTag(NamedTuple):
    """The gossip tag with a server's supported cluster version and its cluster ID.

    The format is "1", "1:ID" or "1:ID:FORMER,FORMER", because gossip metadata is small.
    """

    version_max: int = 0
    """The highest cluster version that the server supports; 0 if it predates this tag."""
    group: str = ""
    """The server's cluster ID; empty if it has none yet."""
    former: tuple[str, ...] = ()
    """The IDs of the clusters that this one replaced after recovery, newest last."""

    @property
    def lineage(self) -> tuple[str, ...]:
        """The server's cluster ID followed by `former`, or nothing if it has no ID."""
        return () if self.group in ("", STATE_WITHOUT_GROUP) else (self.group, *self.former)

    def pack(self) -> str:
        """Encode the fields as a tag value."""
        fields = [str(self.version_max), self.group, ",".join(self.former[-FORMER_IDS_MAX:])]
        return ":".join(fields).rstrip(":")

    @classmethod
    def unpack(cls, value: str) -> StoreTag:
        """Parse an untrusted tag value. Return the defaults if it is malformed."""
        version_max, _, rest = value.partition(":")
        group, _, former = rest.partition(":")
        if not (
            version_max.isascii() and version_max.isdecimal() and len(version_max) < VERSION_DIGITS
        ):
            return cls()
        return cls(int(version_max), group, tuple(filter(None, former.split(","))))


NO_STORE_TAG: Final = StoreTag()


def port_of(tags: Mapping[str, str], name: str) -> int | None:
    """Return the port in the tag `name`, or None if it is missing or invalid."""
    port = number_of(tags, name)
    return port if port is not None and 0 < port <= PORT_MAX else None


def server_port(tags: Mapping[str, str]) -> int:
    """Return a server's RPC port, or the default if its tag is missing or invalid."""
    return port_of(tags, "port") or SERVER_PORT_DEFAULT


def number_of(tags: Mapping[str, str], name: str) -> int | None:
    """Return the unsigned integer in the tag `name`, or None if it is missing or invalid."""
    try:
        return parse_uint(tags.get(name, ""))
    except ValueError:
        return None


def wan_join_target(member: Member) -> str | None:
    """Return the WAN join address of a svcmesh server in the LAN pool, or None if it has none.

    Return None for a Consul server too. The Consul leader still runs just after the store cutover,
    and joining it would merge Consul's WAN pool with svcmesh's.
    """
    port = port_of(member.tags, "wan_join_port")
    host = member.tags.get("wan_join_addr") or member.address.host
    try:
        address = ip_address(host)
    except ValueError:
        return None
    if port is None or not is_server(member.tags) or is_consul_server(member.tags):
        return None
    return join_host_port(str(address), port)


class LanAdmission:
    """Admission check for the LAN pool, applied to joins and to newly discovered members.

    Members without Consul's tags are admitted, so plain Serf agents can take part.
    """

    def __init__(
        self,
        *,
        name: str,
        node_id: str,
        address: Address,
        datacenter: str,
        is_server: bool,
        is_coexisting: bool,
        on_duplicate_id: Callable[[Member], None],
    ) -> None:
        """Create the check for the agent that `name`, `node_id` and `address` identify.

        `on_duplicate_id` is called with a member that is rejected for using this agent's node ID.
        `is_coexisting` is True in coexistence mode.
        """
        self._name, self._node_id, self._address = name, node_id, address
        self._on_duplicate_id = on_duplicate_id
        self._datacenter, self._shuns_consul = datacenter, is_server and not is_coexisting

    def __call__(self, members: Sequence[Member]) -> str | None:
        """Return the first reason to reject any of `members`, or None to admit them all."""
        return next(filter(None, map(self._rejection_reason, members)), None)

    def admit_pool(self, members: Sequence[Member]) -> str | None:
        """Return the reason to refuse a pool that has no member of this datacenter, or None.

        Gossip ignores the pings of a refused pool, so a host that has moved to another datacenter
        is declared failed in its former one.
        """
        has_local_member = any(one.tags.get("dc") == self._datacenter for one in members)
        return None if has_local_member else self(members)

    def _rejection_reason(self, member: Member) -> str | None:
        tags = member.tags
        if member.status is MemberStatus.LEFT or tags.get("role") not in (SERVER_ROLE, CLIENT_ROLE):
            return None
        if is_wan_member(member):
            return f"Member '{member.name}' is in the WAN pool: {_POOL_PORTS}"
        if tags.get("dc", "") != self._datacenter:
            return (
                f"Member '{member.name}' part of wrong datacenter '{tags.get('dc', '')}': "
                "to connect datacenters, run `svcmesh join -wan` on a server"
            )
        if tags.get("segment", ""):
            return f"Member '{member.name}' part of segment '{tags['segment']}', expected ''"
        is_other = tags.get("id") == self._node_id and member.name != self._name
        # A member at this agent's address, or restarting, is this agent under a former name.
        is_former = member.address == self._address or AWAY_TAG in tags
        if is_other and member.status is MemberStatus.ALIVE and not is_former:
            self._on_duplicate_id(member)
            return f"Member '{member.name}' has conflicting node ID '{self._node_id}'"
        if self._shuns_consul and is_consul_server(tags):
            # A real Consul server would make us a Raft voter.
            return (
                f"Member '{member.name}' is a Consul server: a svcmesh agent joins such a pool "
                "as a client, without -server, or in coexistence mode with consul.servers"
            )
        return None


def consul_wan_refusal(members: Sequence[Member]) -> str | None:
    """Return the reason to keep `members` out of the WAN pool if all of them run Consul, or None.

    Consul servers cannot exchange requests with svcmesh, and would receive its gossip keys. The
    pool of a release before 2.2 can list both kinds. Such a pool is admitted, and its Consul
    servers are then refused one at a time.
    """
    if not members or not all(is_consul_server(one.tags) for one in members):
        return None
    return (
        f"Member '{members[0].name}' is a Consul server: to reach its datacenter, list it in "
        "consul.datacenters"
    )


class WanAdmission:
    """Admission check for the WAN pool: admits only servers named NODE.DATACENTER."""

    def __init__(
        self,
        *,
        name: str,
        node_id: str,
        address: Address,
        id_conflict: Callable[[Member], str | None],
    ) -> None:
        """`name` and `address` identify this server in the WAN pool.

        `id_conflict` returns the reason to reject a member with this server's node ID, or None.
        """
        self._id_conflict = id_conflict
        self._name, self._node_id, self._address = name, node_id, address

    def __call__(self, members: Sequence[Member]) -> str | None:
        """Return the first reason to reject any of `members`, or None to admit them all."""
        return next(filter(None, map(self._rejection_reason, members)), None)

    def _rejection_reason(self, member: Member) -> str | None:
        if member.status is MemberStatus.LEFT:
            return None
        tags = member.tags
        if "svcmesh" in tags and "raft_vsn" not in tags:
            return f"Member '{member.name}' is in a LAN pool: {_POOL_PORTS}"
        if not is_server(tags) or port_of(tags, "port") is None:
            return f"Member '{member.name}' is not a server"
        if not member.name.endswith(f".{tags.get('dc', '')}"):
            return f"Member '{member.name}' is not named after its datacenter"
        is_other = tags.get("id") == self._node_id and member.name != self._name
        # A member at this server's address is this server under a former name.
        if is_other and member.status is MemberStatus.ALIVE and member.address != self._address:
            return self._id_conflict(member)
        return None
