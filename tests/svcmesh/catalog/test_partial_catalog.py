"""An agent that could not finish its sync returns an error instead of an empty result."""

import pytest

from svcmesh.catalog import catalog as catalog_module
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.readiness import Doubt, Readiness
from svcmesh.catalog.records import NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import OwnNode
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.repair.sync_stages import Sync
from tests.dnsserver import fakes as dns
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent


class PartialDirectory(dns.FakeDirectory):
    is_partial = True


async def test_catalog_reports_a_restart_without_peers_as_partial(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(catalog_module, "ReplicaConfig", lambda: ReplicaConfig(silent_s=0.01))
    node = LocalNode("n1", "id", "dc1", epoch=1, index_start=1, expects_peers=True, known=["n2"])
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    catalog.start()
    assert await catalog.readiness.wait(30.0)
    assert catalog.readiness.doubt is Doubt.PARTIAL
    await catalog.close()


def test_partial_catalog_is_not_whole() -> None:
    readiness = Readiness(Sync.COMPLETE)
    readiness.change(Sync.PARTIAL)
    assert not readiness.is_whole


@pytest.mark.parametrize("is_isolated", [False, True])
async def test_http_api_fails_only_if_the_result_is_empty(is_isolated: bool) -> None:
    agent = FakeAgent()
    agent.change(OwnNode(NodeId(NODE_ID)), ServiceRecord(id="web", name="web"))
    agent.readiness.change(Sync.PARTIAL, is_isolated=is_isolated)
    async with serving(agent) as client:
        assert (await client.get("/v1/health/service/web")).status == 200
        failed = await client.get("/v1/health/service/db")
        assert (failed.status, "X-Svcmesh-Alone" in failed.headers) == (500, is_isolated)


def test_dns_fails_only_if_the_name_is_unknown() -> None:
    directory = PartialDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), "web", 80)
    client = dns.Client(directory)
    assert client.ask("web.service.svcmesh").rcode == "NOERROR"
    assert client.ask("db.service.svcmesh").rcode == "SERVFAIL"
