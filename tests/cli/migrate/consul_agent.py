"""The stub API's responses as the Consul agent of a host that is being migrated."""

import base64
import json

from tests.cli.conftest import StubApi
from tests.svcmesh.migration.host.running_consul import CONSUL_1_8

SERVICES = {"worker-7": {"ID": "worker-7"}}


def answer(api: StubApi, **itself: object) -> None:
    about = {"NodeName": "web-1", "Datacenter": "dc1", "Server": False, **itself}
    agent_self = {"Config": about, "DebugConfig": CONSUL_1_8, "Member": {"Tags": {}}}
    api.answer("/v1/agent/self", agent_self)
    api.answer("/v1/agent/services", {"of-a-file": {"ID": "of-a-file", "Service": "x"}, **SERVICES})
    api.answer("/v1/agent/checks", {})
    api.answer("/v1/agent/check-results", {})


def store_event(number: int, **fields: object) -> dict[str, object]:
    """Return a user event as the servers send it during the store cutover."""
    payload = base64.b64encode(json.dumps(fields).encode()).decode()
    return {"ID": str(number), "Name": "svcmesh-store", "Payload": payload}
