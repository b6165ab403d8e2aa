from svcmesh.catalog.records import Locality, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.catalogs import with_web
from tests.svcmesh.api.client import serving


async def test_details_follow_changes_of_metadata() -> None:
    agent = with_web()
    async with serving(agent) as client:
        for version in ("1.0", "2.0"):
            record = ServiceRecord("db", "db", port=81, address="::1", meta={"version": version})
            agent.change(ExternalNode("fx"), record)
            assert (await client.get("/v1/catalog/details")).json[0] == {
                "Name": "db", "Versions": [version], "Addresses": ["[::1]:81"],
                "Meta": [f"version={version}"],
            }  # fmt: skip


async def test_instances_of_one_service_have_their_own_or_their_nodes_locality() -> None:
    agent = agent_with_acls(Tokens({"all": "service:r:* node:r:*", "no-node": "service:r:*"}))
    node = ExternalNode("fx")
    body = NodeRecord(name="fx", address="10.0.0.7", datacenter="dc1", locality=Locality("eu", "a"))
    agent.change(node, body)
    agent.change(node, ServiceRecord("db-1", "db", tags=("v2.1",)))
    agent.change(node, ServiceRecord("db-2", "db", locality=Locality("us")))
    agent.change(node, ServiceRecord("web", "web"))
    async with serving(agent) as client:
        path = "/v1/catalog/details?service=db"
        assert (await call_as(client, "all", "GET", path)).json == [
            {"Node": "fx", "ServiceID": "db-1", "Version": "v2.1", "Region": "eu", "Zone": "a"},
            {"Node": "fx", "ServiceID": "db-2", "Version": "", "Region": "us", "Zone": ""},
        ]
        assert (await call_as(client, "no-node", "GET", path)).json == []
