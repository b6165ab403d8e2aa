"""Property test: random valid services, checks and nodes are read back as they were written."""

from random import Random
from typing import Any

import pytest

from tests.support.sampling import sampled
from tests.svcmesh.api.client import Client, run
from tests.svcmesh.api.fakes import FakeAgent

Json = dict[str, Any]

SEEDS = sampled(range(5), quick=1)
OBJECTS = 30
DEFINITION_TEXTS = (
    "HTTP", "Method", "Body", "TCP", "UDP", "GRPC", "H2PING", "OSService", "TLSServerName",
    "AliasNode", "AliasService", "DockerContainerID", "Shell", "SessionName",
)  # fmt: skip
DEFINITION_FLAGS = ("TLSSkipVerify", "GRPCUseTLS", "H2PingUseTLS", "TCPUseTLS", "DisableRedirects")


class Generator:
    """Builds random valid objects in the JSON form of the API."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)

    def some(self, **fields: object) -> Json:
        return {name: value for name, value in fields.items() if self.rng.random() < 0.6}

    def name(self) -> str:
        return "".join(self.rng.choices("abcdefghijklmnopqrstuvwxyz0123456789", k=10))

    def text(self) -> str:
        return "".join(self.rng.choices('aZ9 -_/."é世', k=self.rng.randint(1, 12)))

    def texts(self) -> list[str]:
        return [self.text() for _ in range(self.rng.randint(1, 4))]

    def meta(self) -> Json:
        return {self.name(): text for text in self.texts()}

    def port(self) -> int:
        return self.rng.choice((1, 65535, self.rng.randint(1, 65535)))

    def duration(self) -> str:
        return self.rng.choice(("1s", "45s", "1m30s", "2h0m0s"))

    def locality(self) -> Json:
        return {"Region": self.text(), "Zone": self.rng.choice(("", self.text()))}

    def service(self) -> Json:
        count = self.rng.randint(1, 4)
        default = self.rng.randrange(count)
        ports = [
            {"Name": self.name(), "Port": self.port(), "Default": number == default}
            for number in range(count)
        ]
        listener = self.rng.choice(
            (
                {"Port": self.port()},
                {"Ports": ports},
                {"Ports": ports, "Port": ports[default]["Port"]},
                {"SocketPath": f"/run/{self.text()}"},
            )
        )
        optional = self.some(
            Tags=self.texts(),
            Meta=self.meta(),
            Address=f"{self.name()}.example",
            TaggedAddresses={"wan": {"Address": "192.0.2.1", "Port": self.port()}},
            Weights={"Passing": self.port(), "Warning": self.rng.randint(0, 9)},
            EnableTagOverride=True,
            Locality=self.locality(),
            Connect={"Native": True},
        )
        return {"ID": self.name(), "Service": self.name(), **listener, **optional}

    def node(self) -> Json:
        optional = self.some(
            Meta=self.meta(), TaggedAddresses={"wan": "192.0.2.2"}, Locality=self.locality()
        )
        return {"Node": self.name(), "Address": f"192.0.2.{self.rng.randint(1, 254)}", **optional}

    def check(self, service: Json) -> Json:
        return {
            "CheckID": self.name(),
            "Name": self.text(),
            "Status": self.rng.choice(("passing", "warning", "critical")),
            "ServiceID": self.rng.choice(("", service["ID"])),
            **self.some(Notes=self.text()),
        }

    def external_check(self, node: Json, service: Json) -> Json:
        definition = self.some(
            **{name: self.text() for name in DEFINITION_TEXTS},
            **dict.fromkeys(DEFINITION_FLAGS, True),
            Interval=self.duration(),
            Timeout=self.duration(),
            Header={self.name(): self.texts()},
            OutputMaxSize=self.port(),
        )
        optional = self.some(Output=self.text(), Interval=self.duration(), Timeout=self.duration())
        return {**self.check(service), "Node": node["Node"], "Definition": definition, **optional}


def renamed(value: Json, **names: str) -> Json:
    return {names.get(name, name): inner for name, inner in value.items()}


def assert_read_back(written: Json, read: Json) -> None:
    assert {name: read.get(name) for name in written} == written


async def put(client: Client, path: str, body: object) -> None:
    response = await client.put(path, body)
    assert response.status == 200, (response.text, body)


async def assert_in_catalog(client: Client, node: str, service: Json, check: Json) -> None:
    expected = dict.fromkeys(("Ports", "SocketPath", "Locality")) | service
    if "Ports" in service:
        (expected["Port"],) = (port["Port"] for port in service["Ports"] if port["Default"])
    (healthy,) = (await client.get(f"/v1/health/service/{service['Service']}")).json
    assert_read_back(expected, healthy["Service"])
    of_node = (await client.get(f"/v1/catalog/node/{node}")).json
    assert_read_back(expected, of_node["Services"][service["ID"]])
    (listed,) = (await client.get(f"/v1/catalog/service/{service['Service']}")).json
    prefixed = {f"Service{name}": value for name, value in expected.items()}
    assert_read_back(renamed(prefixed, ServiceService="ServiceName"), listed)
    (found,) = (each for each in healthy["Checks"] if each["CheckID"] == check["CheckID"])
    assert_read_back(check, found)


@pytest.mark.parametrize("seed", SEEDS)
def test_agent_registrations_are_read_back(seed: int) -> None:
    async def scenario(client: Client, _: FakeAgent) -> None:
        generator = Generator(seed)
        for _number in range(OBJECTS):
            service = generator.service()
            check = generator.check(service)
            await put(client, "/v1/agent/service/register", renamed(service, Service="Name"))
            await put(
                client, "/v1/agent/check/register", renamed(check, CheckID="ID") | {"TTL": "1h"}
            )
            local = service | {"Datacenter": "dc1"}
            assert_read_back(local, (await client.get(f"/v1/agent/service/{service['ID']}")).json)
            assert_read_back(local, (await client.get("/v1/agent/services")).json[service["ID"]])
            assert_read_back(check, (await client.get("/v1/agent/checks")).json[check["CheckID"]])
            await assert_in_catalog(client, "n1", service, check)
            # A critical check would exclude the instance from the query's result.
            await put(client, f"/v1/agent/check/deregister/{check['CheckID']}", None)
            query = {"Name": generator.name(), "Service": {"Service": service["Service"]}}
            query_id = (await client.call("POST", "/v1/query", json=query)).json["ID"]
            (selected,) = (await client.get(f"/v1/query/{query_id}/execute")).json["Nodes"]
            assert_read_back(service, selected["Service"])

    run(scenario)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("endpoint", ["catalog/register", "txn"])
def test_external_registrations_are_read_back(endpoint: str, seed: int) -> None:
    async def scenario(client: Client, _: FakeAgent) -> None:
        generator = Generator(seed)
        for _number in range(OBJECTS):
            node, service = generator.node(), generator.service()
            check = generator.external_check(node, service)
            body: object = renamed(node, Meta="NodeMeta") | {"Service": service, "Check": check}
            if endpoint == "txn":
                body = [
                    {"Node": {"Verb": "set", "Node": node}},
                    {"Service": {"Verb": "set", "Node": node["Node"], "Service": service}},
                    {"Check": {"Verb": "set", "Check": check}},
                ]
            await put(client, f"/v1/{endpoint}", body)
            nodes = {each["Node"]: each for each in (await client.get("/v1/catalog/nodes")).json}
            assert_read_back({"Locality": None} | node, nodes[node["Node"]])
            await assert_in_catalog(client, node["Node"], service, check)

    run(scenario)
