"""Datacenter health, as a server determines it and reports it to client agents."""

import asyncio
from math import inf
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.wan.health import (
    TRIED_MAX,
    DcHealth,
    DcHealthTable,
    GetDcHealth,
    GetOwnDcHealth,
)
from svcmesh.cluster.wan.pings.keepalive import GRACE_ROUND_TRIPS, ROUND_TRIP_S_MAX, UNMEASURED_S
from svcmesh.cluster.wan.pool.wan import WanPool
from svcmesh.cluster.wan.topology import DcServer
from svcmesh.net.rpc import Methods
from svcmesh.net.rpc.errors import RpcError, RpcRefusedError
from tests.support import virtual
from tests.support.builders import new_dc_health_table, new_rpc_pool
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog
from tests.svcmesh.net.rpc.virtual_network import Host, Network, Wire
from tests.svcmesh.net.rpc.wire import on_the_wire


def server(datacenter: str, number: int, *, is_alive: bool = True) -> DcServer:
    address = (f"{datacenter}-{number}", 8300)
    return DcServer(datacenter, f"s{number}", f"id{number}", address, is_alive, True, 0.002, None)


KNOWN = {
    "dc1": [server("dc1", 1)],
    "dc2": [server("dc2", 1), server("dc2", 2, is_alive=False)],
    "dc3": [server("dc3", 1)],
    "dc4": [],
}
"""dc2 has one live server, dc3 accepts no RPCs, and dc4 runs Consul."""


class Wan:
    def datacenters(self) -> list[str]:
        return list(KNOWN)

    def servers(self, datacenter: str) -> list[DcServer]:
        return KNOWN[datacenter]


class Calls:
    """A fake RPC pool that calls a server's `DcHealthTable` through msgpack."""

    def __init__(self, offered: DcHealthTable | None = None) -> None:
        self._offered = offered
        self.watchdog = IdleWatchdog()

    async def connect(self, *_: object, **__: object) -> None:
        """Succeed, so that `call` decides."""

    def round_trip_s(self, *_: object) -> float:
        return 0.0

    @on_the_wire
    async def call(self, to: tuple[str, int], method: str, body: Any, **_: object) -> Any:
        if to[0].startswith("dc3"):
            raise RpcRefusedError("nothing listens there")
        if method == GetDcHealth.METHOD:
            if self._offered is None:
                raise RpcError("unknown-method", GetDcHealth.METHOD)
            return msgpack.decode(msgpack.encode(await self._offered.all()))
        return None


def found(standings: DcHealthTable) -> list[DcHealth]:
    return asyncio.run(standings.all())


def of_server() -> DcHealthTable:
    return new_dc_health_table(Wan(), Calls(), datacenter="dc1", asked=None)


def test_datacenter_is_lost_if_no_server_accepts_rpcs() -> None:
    all_of_them = found(of_server())
    assert [(one.name, one.servers, one.alive, one.is_lost) for one in all_of_them] == [
        ("dc1", 1, 1, False), ("dc2", 2, 1, False), ("dc3", 1, 1, True), ("dc4", 0, 0, True),
    ]  # fmt: skip
    assert all_of_them[2].why == "nothing listens there"
    assert all_of_them[0].rtt_ms == 2.0 < inf


@pytest.mark.parametrize(
    ("answers", "is_leaderless"),
    [
        ([False, False, False], True),
        ([RpcRefusedError("down"), False], True),
        ([False, False, True, True, True], False),
        ([False, RpcError("unknown-method", "an older release")], False),
        ([RpcRefusedError("down")], False),
    ],
)
def test_datacenter_is_leaderless_if_all_responding_servers_say_so(answers, is_leaderless):
    servers = [server("dc2", number) for number in range(len(answers))]
    wan = SimpleNamespace(datacenters=lambda: ["dc2"], servers=lambda _: servers)
    calls = Calls()
    calls.call = AsyncMock(side_effect=answers)
    (health,) = found(new_dc_health_table(wan, calls, datacenter="dc1", asked=None))
    assert health.is_leaderless is is_leaderless


def test_client_queries_a_server_and_gets_nothing_from_an_older_one() -> None:
    def ask(calls: Calls) -> list[DcHealth]:
        asked = [("dc3-silent", 8300), ("a", 8300)]
        return found(new_dc_health_table(Wan(), calls, datacenter="dc1", asked=lambda: asked))

    assert ask(Calls(of_server())) == found(of_server())
    assert ask(Calls()) == []


def test_no_failure_time_is_reported_before_the_wan_pool_starts() -> None:
    wan = MagicMock(spec=WanPool, pool=GossipPool(MagicMock(), MagicMock()))
    wan.datacenters.return_value, wan.servers.return_value = ["dc1"], []
    standings = new_dc_health_table(wan, Calls(), datacenter="dc1", asked=None)
    assert found(standings) == [DcHealth("dc1", 0, 0)]


def test_distant_datacenter_is_reachable_and_a_hung_local_server_is_skipped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        hosts, pools = Network(monkeypatch).hosts, [new_rpc_pool(), new_rpc_pool()]
        table = new_dc_health_table(Wan(), pools[0], datacenter="dc1", asked=None)
        for name in ("dc2-1", "dc3-1"):
            hosts[name, 8300] = Host(Methods(), Wire(0.7))
        asked = [("hung", 8300), ("a", 8300)]
        for address in asked:
            hosts[address] = Host(Methods({GetDcHealth.METHOD: lambda _, __: table.all()}), Wire())
        await pools[1].connect(asked[0], datacenter="", round_trip_s=0.0)
        hosts[asked[0]].is_hung = True
        health = await new_dc_health_table(
            Wan(), pools[1], datacenter="dc1", asked=lambda: asked
        ).all()
        assert [one.why for one in health] == ["", "", "", ""]
        assert asyncio.get_running_loop().time() < 6
        for pool in pools:
            await pool.close()

    virtual.run(main())


def test_datacenter_answers_if_only_its_farthest_server_does():
    servers = [server("dc3", 1), server("dc3", 2), server("dc2", 3)]
    wan = SimpleNamespace(datacenters=lambda: ["dc2"], servers=lambda _: servers)
    (health,) = found(new_dc_health_table(wan, Calls(), datacenter="dc1", asked=None))
    assert not health.is_lost


def health_of(servers, calls, **arguments):
    wan = SimpleNamespace(datacenters=lambda: ["dc2"], servers=lambda _: servers)
    (health,) = found(new_dc_health_table(wan, calls, datacenter="dc1", asked=None, **arguments))
    return health


def test_datacenter_is_reachable_if_any_local_server_reaches_it():
    async def call(to, request, **_):
        if isinstance(request, GetOwnDcHealth):
            return {"s2": [DcHealth("dc1", 1, 0), DcHealth("dc2", 1, 1), DcHealth("dc3", 1, 0)]}[to]
        raise RpcRefusedError("blocked")

    calls, local = Calls(), [SimpleNamespace(name=name, address=name) for name in ("s1", "s2")]
    calls.call = call
    table = new_dc_health_table(Wan(), calls, datacenter="dc1", asked=None, servers=lambda: local)
    assert [(one.is_lost, one.without_path) for one in found(table)[:3]] == [
        (False, ()),
        (False, ("s1",)),
        (True, ()),
    ]


def test_only_a_server_offers_its_view():
    assert GetDcHealth.METHOD in of_server().methods
    assert not new_dc_health_table(Wan(), Calls(), datacenter="dc1", asked=list).methods


def test_datacenter_whose_servers_have_failed_or_were_reaped_is_lost():
    found = health_of([server("dc2", 1, is_alive=False)], Calls())
    assert found == DcHealth("dc2", 1, 0, failed=("s1",))
    assert "s1.dc2" in health_of([], Calls(), unlisted_servers=lambda _: ["s1.dc2"]).why


def test_farther_servers_are_listed_but_not_pinged_if_a_near_one_has_a_leader():
    calls, far = Calls(), replace(server("dc2", 3), distance_s=1, is_too_old=True)
    calls.call = AsyncMock(side_effect=[False, True, True])
    health = health_of([server("dc2", 1), server("dc2", 2), far], calls)
    assert (calls.call.call_count, health.rtt_ms, health.too_old) == (TRIED_MAX, 2, ("s3",))


@pytest.mark.parametrize(
    ("gossip_s", "tcp_s", "round_trip_s"),
    [(inf, 0, UNMEASURED_S), (60, 0, ROUND_TRIP_S_MAX), (1, 2, 2)],
)
def test_ping_allows_for_the_longer_round_trip_estimate(gossip_s, tcp_s, round_trip_s):
    calls = AsyncMock(round_trip_s=lambda *_: tcp_s)
    health_of([replace(server("dc2", 1), distance_s=gossip_s)], calls)
    assert calls.call.call_args.kwargs["grace_s"] == GRACE_ROUND_TRIPS * round_trip_s
