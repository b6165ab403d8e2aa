from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.test_internal import with_web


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
