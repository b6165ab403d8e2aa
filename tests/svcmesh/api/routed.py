"""Registers instances, and reads them with `?routed`."""

from svcmesh.catalog.records import CheckRecord, ServiceRecord
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent


def add(agent: FakeAgent, id_: str, *tags: str, name: str = "web", status: str = "passing") -> None:
    agent.put_own(ServiceRecord(id_, name, tags, 80))
    agent.put_own(CheckRecord(id_, id_, status, service_id=id_))


async def routed(api: Client, path: str = "web?routed") -> dict[str, float | None]:
    entries = (await api.get(f"/v1/health/service/{path}")).json
    return {one["Service"]["ID"]: one.get("Routing", {}).get("Share") for one in entries}
