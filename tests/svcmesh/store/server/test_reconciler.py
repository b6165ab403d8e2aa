"""The servers whose Raft status the leader fetches before it changes the membership."""

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.raft.cluster_meta import ClusterId
from svcmesh.store.server.reconciler import SILENT_S, MembershipReconciler
from tests.svcmesh.raft.scripted import A, B, C, D, ScriptedServer


def test_leader_probes_new_servers_and_silent_members_but_not_responsive_members() -> None:
    leader = ScriptedServer()
    leader.win_election()
    leader.wait(1.1 * SILENT_S)
    leader.acknowledge_heartbeat(B)
    reconciler = MembershipReconciler(
        A, expects=3, new_cluster_id=lambda: ClusterId("cluster"), departed=()
    )
    alive = [KnownServer(id_, id_, (id_, 8300), 3, ServerLiveness.ALIVE) for id_ in (A, B, C, D)]
    reconciler.update_servers(alive, now=leader.now)
    probed = reconciler.servers_to_probe(leader.raft, now=leader.now)
    assert [server.id for server in probed] == [C, D]
