"""Whether a server's list of datacenters can be taken as complete."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from gossip.types import Address, Peer
from svcmesh.catalog.readiness import Contact, Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.common.joining import JoinFailure
from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.wan.pool import wan
from svcmesh.cluster.wan.pool.learning import ListWanPeers
from svcmesh.cluster.wan.topology import DcServer
from tests.svcmesh.catalog.helpers import readiness_in
from tests.svcmesh.cluster.lan.fake_gossip import member


@pytest.mark.parametrize(
    ("known_peer", "join_failure", "expected"),
    [
        ("s2.dc1", None, True),
        ("s1.dc2", None, False),
        ("s2.dc1", JoinFailure("no answer", 0.0), False),
    ],
)
async def test_datacenters_are_not_known_while_expected_ones_are_missing(
    monkeypatch: pytest.MonkeyPatch,
    known_peer: str,
    join_failure: JoinFailure | None,
    expected: bool,
) -> None:
    for component in ("PoolKeyring", "GossipPool", "SummaryRuntime"):
        monkeypatch.setattr(wan, component, MagicMock())
    config = MagicMock(node_name="s1", datacenter="dc1")
    state = MagicMock(known_peers=[SimpleNamespace(name=known_peer)])
    pool = wan.WanPool(config, MagicMock(), MagicMock(), MagicMock(), state, MagicMock())
    pool.joiner.failure = join_failure
    pool.pool.missing_peers.return_value = [known_peer]
    assert pool.knows_datacenters is expected


def server(datacenter: str, host: str, cluster: str) -> DcServer:
    return DcServer(
        datacenter, host, host, (host, 8300), True, True, 0.1, None, StoreTag(1, cluster)
    )


def restarted(monkeypatch: pytest.MonkeyPatch, *servers: DcServer) -> wan.WanPool:
    """Return a pool that knew `s1.dc2` before its restart, and now has these servers."""
    for component in ("PoolKeyring", "GossipPool", "SummaryRuntime"):
        monkeypatch.setattr(wan, component, MagicMock())
    monkeypatch.setattr(wan, "wan_servers", lambda *_, **__: [*servers])
    state = MagicMock(known_peers=[SimpleNamespace(name="s1.dc2")])
    config = MagicMock(node_name="s1", datacenter="dc1")
    calls = MagicMock(**{"round_trip_s.return_value": 0.0})
    pool = wan.WanPool(config, MagicMock(), MagicMock(), MagicMock(), state, calls)
    pool.pool.missing_peers.return_value = ["s1.dc2"]
    return pool


async def test_datacenter_from_before_a_restart_is_listed_until_it_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pool = restarted(monkeypatch, server("dc3", "10.0.3.1", "c"))
    assert [place.name for place in await pool.places()] == ["dc1", "dc3", "dc2"]
    assert pool.unlisted_servers("dc2") == ["s1.dc2"]
    pool.pool.missing_peers.return_value = []
    assert (pool.datacenters(), pool.unlisted_servers("dc2")) == (["dc1", "dc3"], [])


async def test_lost_servers_are_named_only_for_a_datacenter_without_members(monkeypatch):
    pool = restarted(monkeypatch, server("dc3", "10.0.3.1", "c"))
    pool.pool.missing_peers.return_value = ["s1.dc2", "s2.dc3"]
    assert [pool.unlisted_servers(name) for name in ("dc2", "dc3")] == [["s1.dc2"], []]


async def test_datacenters_are_known_once_the_only_other_one_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pool = restarted(monkeypatch)
    is_known_at_first = pool.knows_datacenters
    pool.pool.missing_peers.return_value = []
    assert (is_known_at_first, pool.knows_datacenters) == (False, True)


@pytest.mark.parametrize(("cluster", "is_reported"), [("a", False), ("", False), ("b", True)])
async def test_two_clusters_with_one_datacenter_name_are_reported(
    monkeypatch: pytest.MonkeyPatch, cluster: str, is_reported: bool
) -> None:
    pool = restarted(
        monkeypatch, server("dc2", "10.0.2.1", "a"), server("dc2", "10.0.9.1", cluster)
    )
    pool._refresh()
    assert ("10.0.2.1 and 10.0.9.1" in str(pool.failures())) is is_reported


@pytest.mark.parametrize(
    ("has_other_server", "is_synced", "is_known"),
    [(True, True, False), (False, False, False), (False, True, True)],
)
async def test_new_server_calls_no_datacenter_unknown_before_it_has_asked_the_others(
    monkeypatch: pytest.MonkeyPatch, has_other_server: bool, is_synced: bool, is_known: bool
) -> None:
    for component in ("PoolKeyring", "GossipPool", "SummaryRuntime"):
        monkeypatch.setattr(wan, component, MagicMock())
    other = member("s2", role="consul", svcmesh="1.2.0", wan_join_port="8302")
    lan = MagicMock(servers=[member("s1", role="consul", svcmesh="1"), *[other] * has_other_server])
    config, state = MagicMock(node_name="s1", datacenter="dc1"), MagicMock(known_peers=[])
    catalog = MagicMock(readiness=Readiness(Sync.COMPLETE if is_synced else Sync.SYNCING))
    pool = wan.WanPool(config, MagicMock(), lan, catalog, state, MagicMock())
    pool.joiner.failure = None
    assert pool.knows_datacenters is is_known


async def test_peers_of_the_listed_datacenters_are_offered_to_a_new_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pool = restarted(monkeypatch)
    at = Address("10.0.0.1", 8302)
    pool.pool.gossip.peers.return_value = [Peer(one, at) for one in ("s2.dc1", "s1.dc2", "s1.dc9")]
    found = await pool.methods[ListWanPeers.METHOD].handler(ListWanPeers(), 1.0)
    assert (found.peers, found.is_complete) == ([("s1.dc2", *at)], False)


@pytest.mark.parametrize(
    ("sync", "contact", "publishes"),
    [
        (Sync.COMPLETE, Contact.CONNECTED, True),
        (Sync.COMPLETE, Contact.ALONE, False),
        (Sync.PARTIAL, Contact.CONNECTED, False),
        (Sync.SYNCING, Contact.CONNECTED, False),
    ],
)
async def test_server_publishes_service_counts_only_from_a_catalog_without_doubt(
    monkeypatch: pytest.MonkeyPatch, sync: Sync, contact: Contact, publishes: bool
) -> None:
    for component in ("PoolKeyring", "GossipPool", "SummaryRuntime"):
        monkeypatch.setattr(wan, component, MagicMock())
    config, state = MagicMock(node_name="s1", datacenter="dc1"), MagicMock(known_peers=[])
    catalog = MagicMock(readiness=readiness_in(sync, contact))
    wan.WanPool(config, MagicMock(), MagicMock(), catalog, state, MagicMock())
    assert wan.SummaryRuntime.call_args.kwargs["is_ready"]() is publishes
