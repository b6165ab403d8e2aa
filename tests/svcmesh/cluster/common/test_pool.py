"""Leaving and rejoining a pool without restarting the agent."""

from gossip.config import GossipConfig, local
from gossip.serf.events import MemberStatus
from gossip.types import Address, Incarnation, MemberName
from svcmesh.cluster.common.keyring import PoolKeyring
from svcmesh.cluster.common.peers import WAN_FILES, PoolState
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support.patience import until


def new_pool() -> GossipPool:
    disk = GroupCommitter(DataDir(None))
    state = PoolState(
        disk.data_dir,
        WAN_FILES,
        incarnation=Incarnation(1),
        rejoin_after_leave=False,
        note_change=lambda: None,
    )
    keyring = PoolKeyring(disk, WAN_FILES, None, setting="encrypt_wan", is_persisted=False)
    return GossipPool(state, keyring)


async def start(pool: GossipPool, name: str, port: int = 0) -> None:
    address = Address("127.0.0.1", port)
    await pool.start(
        GossipConfig(swim=local()),
        name=name,
        bind=address,
        advertise=address,
        tags={},
        admit=lambda _: None,
        admit_pool=None,
        on_event=lambda _: None,
    )


async def test_restarted_pool_reconnects_to_its_peers_after_leaving() -> None:
    ours, other = new_pool(), new_pool()
    await start(other, "other")
    await start(ours, "ours")
    port = ours.gossip.address.port
    await ours.gossip.join([str(other.gossip.address)])

    def sees(status: MemberStatus) -> bool:
        member = other.gossip.member(MemberName("ours"))
        return member is not None and member.status is status

    await until(lambda: sees(MemberStatus.ALIVE))
    await ours.leave()
    assert not ours.members()
    await until(lambda: sees(MemberStatus.LEFT))
    await start(ours, "ours", port)
    await until(lambda: sees(MemberStatus.ALIVE))
    await ours.close()
    await other.close()
