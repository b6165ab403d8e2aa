"""Join flooding: servers of a datacenter add each other to the WAN pool, as in Consul.

Only one server needs the address of a remote server. The others see its `wan_join_port` tag in the
LAN pool and join it in the WAN pool.
"""

from collections.abc import Iterable
from typing import Final

from gossip.serf.events import Member, MemberStatus
from gossip.types import MemberName
from svcmesh.cluster.common.tags import wan_join_target, wan_name

RETRY_S: Final = 30.0
"""The interval between attempts to join the same server."""

# A server that left the WAN pool is leaving the LAN pool too. If it returns, it joins this one.
_PRESENT: Final = (MemberStatus.ALIVE, MemberStatus.LEAVING, MemberStatus.LEFT)


class Flooding:
    """Decides which LAN servers to join in the WAN pool. No I/O."""

    def __init__(self, *, node_name: str, datacenter: str) -> None:
        self._node_name, self._datacenter = node_name, datacenter
        self._tried_at: dict[str, float] = {}

    def targets(self, lan: Iterable[Member], wan: Iterable[Member], *, now: float) -> list[str]:
        """Return the join targets of LAN servers that are missing from the WAN pool.

        Each server is returned at most once per `RETRY_S`.
        """
        statuses = {member.name: member.status for member in wan}
        wanted: dict[str, str] = {}
        for member in lan:
            name = wan_name(member.name, self._datacenter)
            is_missing = statuses.get(MemberName(name)) not in _PRESENT
            is_self = member.name == self._node_name
            if is_missing and not is_self and member.status is MemberStatus.ALIVE:
                target = wan_join_target(member)
                if target is not None and member.tags.get("dc") == self._datacenter:
                    wanted[name] = target
        due = [name for name in wanted if now - self._tried_at.get(name, -RETRY_S) >= RETRY_S]
        still_missing = {name: at for name, at in self._tried_at.items() if name in wanted}
        self._tried_at = still_missing | dict.fromkeys(due, now)
        return [f"{name}/{wanted[name]}" for name in due]
