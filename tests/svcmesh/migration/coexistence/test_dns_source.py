"""DNS in coexistence mode, where lookups go to the Consul servers."""

import asyncio
import json
from random import Random
from typing import Any

from dnsserver import DirectoryFeatures, DnsConfig, DnsCounters, Responder
from dnsserver.responder.pending import LookUp
from svcmesh.catalog.view.view import CatalogView
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.migration.coexistence.dns_directory import CoexistenceDirectory
from svcmesh.migration.coexistence.dns_lookups import name_methods
from svcmesh.migration.coexistence.reads import CoexistenceCalls, ConsulReads
from svcmesh.migration.coexistence.servers import ConsulServers
from tests.dnsserver.fakes import NOW_UTC, Seen, decode, query
from tests.support.builders import new_catalog_directory, new_consul_servers, new_remote_names
from tests.support.patience import until
from tests.svcmesh.dns.views import view_with_web
from tests.svcmesh.migration.coexistence.consul import FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker

NODE = {"ID": "i", "Node": "n1", "Address": "10.1.0.1", "Meta": {"rack": "a"}}


def instance(address: str, status: str = "passing") -> dict[str, Any]:
    return {
        "Node": NODE,
        "Service": {"ID": address, "Service": "db", "Address": address, "Port": 5432, "Tags": None},
        "Checks": [{"CheckID": "c", "Status": status, "ServiceID": address}],
    }


class Consul:
    """A fake Consul catalog that supports blocking queries."""

    def __init__(self) -> None:
        self.instances = [instance("10.1.0.2"), instance("10.1.0.3", "critical")]
        self.index = 5
        self.changed = asyncio.Event()

    def change(self, instances: list[dict[str, Any]]) -> None:
        self.instances, self.index = instances, self.index + 1
        self.changed.set()

    async def answer(self, asked: FakeRequest) -> FakeResponse:
        path = asked.target.partition("?")[0]
        if f"index={self.index}" in asked.target:
            await self.changed.wait()
        found: Any = {
            "/v1/health/service/db": self.instances,
            "/v1/health/service/none": [],
            "/v1/catalog/node/n1": {"Node": NODE, "Services": {}},
            "/v1/catalog/node/n2": None,
            "/v1/catalog/nodes": [NODE],
            "/v1/query/q/execute": {
                "Service": "db", "Nodes": self.instances[:1], "DNS": {"TTL": "7s"},
                "Datacenter": "dc1",
            },
        }.get(path, 404)  # fmt: skip
        if found == 404:
            return FakeResponse(b"Query not found", 404)
        return FakeResponse(json.dumps(found).encode(), headers={"X-Consul-Index": str(self.index)})


class Names:
    """The DNS responder of an agent in coexistence mode."""

    def __init__(self, servers: ConsulServers, view: CatalogView) -> None:
        self.active_store = FakeTracker()
        self.reads = ConsulReads("dc1", {"dc1": servers}, self.active_store, lambda: "d", Random())
        calls = CoexistenceCalls(
            None, self.reads, name_methods(self.reads, Random())
        )  # there is no remote datacenter
        self.others = new_remote_names(calls, only_passing=False, max_stale_s=9, rng=Random())
        own = new_catalog_directory(view, is_ready=lambda: True, rng=Random(), others=self.others)
        self.directory = CoexistenceDirectory(own, self.reads, list, token=str)
        self.responder = Responder(self.directory, DnsConfig(), DnsCounters(), Random())

    async def ask(self, name: str, type_: str = "A") -> Seen:
        response = self.responder.respond_udp(query(name, type_), NOW_UTC)
        if isinstance(response, LookUp):
            plan = await response.awaited.plan()
            response = self.responder.finish_look_up(response, plan)
        assert isinstance(response, bytes)
        return decode(response)


def test_lookups_use_consul_until_the_cutover() -> None:
    async def main() -> None:
        catalog = Consul()
        async with consul(catalog.answer) as one:
            servers = new_consul_servers([one.address], Random())
            names = Names(servers, view_with_web())
            # The critical instance is excluded.
            assert (await names.ask("db.service.consul")).answer == [
                "db.service.consul. 0 IN A 10.1.0.2"
            ]
            for name in ("none.service.consul", "n2.node.consul", "x.query.consul"):
                assert (await names.ask(name)).rcode == "NXDOMAIN"
            node = await names.ask("n1.node.consul", "TXT")
            assert node.answer == ['n1.node.consul. 0 IN TXT "rack=a"']
            reverse = await names.ask("1.0.1.10.in-addr.arpa", "PTR")
            assert reverse.answer == ["1.0.1.10.in-addr.arpa. 0 IN PTR n1.node.dc1.svcmesh."]
            assert (await names.ask("q.query.consul")).answer == ["q.query.consul. 7 IN A 10.1.0.2"]
            assert {asked.headers["x-consul-token"] for asked in one.requests} == {"d"}

            names.active_store.become(ActiveStore.SVCMESH)
            assert (await names.ask("db.service.consul")).rcode == "NXDOMAIN"
            assert (await names.ask("web.service.consul")).answer == [
                "web.service.consul. 0 IN A 10.0.0.1"
            ]
            await names.others.close()
            names.reads.close()
            servers.close()

    asyncio.run(main())


def test_change_in_consul_updates_the_cached_result() -> None:
    async def main() -> None:
        catalog = Consul()
        async with consul(catalog.answer) as one:
            servers = new_consul_servers([one.address], Random())
            names = Names(servers, view_with_web())
            await names.ask("db.service.consul")
            await until(lambda: any("index=5" in asked.target for asked in one.requests))
            catalog.change([instance("10.1.0.9")])
            await until(lambda: any("index=6" in asked.target for asked in one.requests))
            asked = len(one.requests)
            assert (await names.ask("db.service.consul")).answer == [
                "db.service.consul. 0 IN A 10.1.0.9"
            ]
            assert len(one.requests) == asked
            await names.others.close()
            names.reads.close()
            servers.close()

    asyncio.run(main())


async def test_repeated_query_does_not_reach_the_directory(monkeypatch) -> None:
    servers = new_consul_servers([], Random())
    names = Names(servers, view_with_web())
    names.active_store.become(ActiveStore.SVCMESH)
    *_, cached = [await names.ask("web.service.consul") for _ in range(2)]
    monkeypatch.setattr(names.directory, "service", None)
    assert cached.answer
    assert await names.ask("web.service.consul") == cached
    await names.others.close()
    names.reads.close()
    servers.close()


def test_directory_overrides_every_optional_member() -> None:
    async def main() -> None:
        early = object()
        own = new_catalog_directory(view_with_web(), is_ready=bool, rng=Random(), before_sync=early)
        directory = CoexistenceDirectory(own, None, list, token=str)
        optional = {name for name in vars(DirectoryFeatures) if not name.startswith("_")}
        assert optional <= {*vars(CoexistenceDirectory), *vars(directory)}
        assert directory.before_sync is early

    asyncio.run(main())
