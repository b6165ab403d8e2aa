"""Chooses how an agent reaches other datacenters."""

from typing import TYPE_CHECKING

from svcmesh.agent.membership.persistent_state import OwnState
from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.pool.wan_client import WanDisabled, WanViaServers
from svcmesh.config import AgentConfig
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcPool

if TYPE_CHECKING:
    from svcmesh.cluster.wan.pool.wan import WanPool


def create_wan(
    config: AgentConfig,
    disk: GroupCommitter,
    own: OwnState,
    lan: LanPool,
    catalog: Catalog,
    calls: RpcPool,
) -> WanPool | WanDisabled | WanViaServers:
    """Create the agent's view of the WAN.

    A server is in the WAN pool unless `ports.serf_wan` is disabled. A client agent queries a
    server.
    """
    if not config.server:
        return WanViaServers(config.datacenter, lan, calls)
    # Imported lazily: only servers need it.
    from svcmesh.cluster.wan.pool.wan import WanPool

    if config.ports.serf_wan < 0:
        return WanDisabled(config.datacenter, lan, catalog.view)
    return WanPool(config, disk, lan, catalog, own.wan, calls)
