"""The servers that an agent knows from gossip."""

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.store.state.cluster_version import LATEST
from tests.svcmesh.store.server.group import IDS

SERVERS = [
    KnownServer(
        name, name, (name, 8300), 0, ServerLiveness.ALIVE, store=StoreTag(version_max=LATEST)
    )
    for name in ("s0", "s1", "s2")
]

PRESENCE = {
    IDS[0]: ServerLiveness.ALIVE,
    IDS[1]: ServerLiveness.ALIVE,
    IDS[2]: ServerLiveness.FAILED,
}


def known_servers() -> list[KnownServer]:
    return [
        KnownServer(id_, f"n-{id_}", (f"127.0.0.{number}", 8300), 0, PRESENCE[id_])
        for number, id_ in enumerate(IDS)
    ]
