"""Property test: random prepared queries, KV entries and sessions are read back as written."""

from base64 import b64decode
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.sampling import sampled
from tests.svcmesh.api.client import Client, run
from tests.svcmesh.api.fakes import FakeAgent

Json = dict[str, Any]

SEEDS = sampled(range(5), quick=1)
OBJECTS = 30


class Generator:
    """Builds random valid objects in the JSON form of the API."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)

    def some(self, **fields: object) -> Json:
        return {name: value for name, value in fields.items() if self.flag()}

    def flag(self) -> bool:
        return self.rng.random() < 0.6

    def name(self) -> str:
        return "".join(self.rng.choices("abcXYZ0189", k=12))

    def text(self) -> str:
        return "".join(self.rng.choices('aZ9 -_%?#"é世', k=self.rng.randint(1, 12)))

    def names(self) -> list[str]:
        return [self.name() for _ in range(self.rng.randint(0, 4))]

    def meta(self) -> Json:
        return {name: self.text() for name in self.names()}

    def query(self) -> Json:
        failover = self.some(NearestN=self.rng.randint(0, 9), Datacenters=self.names())
        if self.flag():
            failover = {"Targets": [{"Datacenter": name} for name in (self.name(), *self.names())]}
        service = self.some(
            Failover=failover,
            OnlyPassing=self.flag(),
            IgnoreCheckIDs=self.names(),
            Near=self.rng.choice(("_agent", "_ip", self.name())),
            Tags=[self.rng.choice(("", "!")) + name for name in self.names()],
            NodeMeta=self.meta(),
            ServiceMeta=self.meta(),
            Connect=self.flag(),
        )
        template = self.some(Regexp="^(.*)$", RemoveEmptyTags=self.flag())
        return {"Name": self.name(), "Service": {"Service": self.name()} | service} | self.some(
            Token=self.name(),
            Template={"Type": "name_prefix_match"} | template,
            DNS={"TTL": self.rng.choice(("", "10s", "90s", "1h30m"))},
        )

    def session(self) -> Json:
        return self.some(
            Name=self.text(),
            Node="n1",
            Behavior=self.rng.choice(("release", "delete")),
            TTL=self.rng.choice(("10s", "90s", "1h", "24h")),
            LockDelay=self.rng.randint(0, 60) * 10**9,
            NodeChecks=self.rng.choice(([], ["serfHealth"])),
        )


def assert_read_back(written: object, read: Any) -> None:
    """Assert that `read` has every field of `written`, with the same values and order."""
    if isinstance(written, dict) and written:
        for name, value in written.items():
            assert_read_back(value, read[name])
    elif written != {}:
        assert read == written


@pytest.mark.parametrize("seed", SEEDS)
def test_prepared_queries_are_read_back(seed: int) -> None:
    async def scenario(client: Client, _: FakeAgent) -> None:
        generator = Generator(seed)
        for _number in range(OBJECTS):
            created, updated = generator.query(), generator.query()
            answer = await client.call("POST", "/v1/query", json=created)
            assert answer.status == 200, answer.text
            path = f"/v1/query/{answer.json['ID']}"
            assert_read_back(created, (await client.get(path)).json[0])
            assert (await client.put(path, json=updated)).status == 200
            assert_read_back(updated, (await client.get(path)).json[0])

    run(scenario)


@pytest.mark.parametrize("seed", SEEDS)
def test_kv_entries_are_read_back(seed: int) -> None:
    async def scenario(client: Client, _: FakeAgent) -> None:
        generator, rng = Generator(seed), Random(seed)
        for _number in range(OBJECTS):
            key = "/".join(generator.text() for _part in range(rng.randint(1, 3)))
            value = rng.randbytes(rng.choice((0, 1, 100, 70_000)))
            flags = rng.choice((0, 2**63, 2**64 - 1, rng.getrandbits(64)))
            path = f"/v1/kv/{quote(key)}"
            assert (await client.put(f"{path}?flags={flags}", data=value)).json is True
            [entry] = (await client.get(path)).json
            assert (entry["Key"], entry["Flags"]) == (key, flags)
            assert b64decode(entry["Value"] or "") == value

    run(scenario)


@pytest.mark.parametrize("seed", SEEDS)
def test_sessions_are_read_back(seed: int) -> None:
    async def scenario(client: Client, _: FakeAgent) -> None:
        generator = Generator(seed)
        for _number in range(OBJECTS):
            session = generator.session()
            answer = await client.put("/v1/session/create", json=session)
            assert answer.status == 200, answer.text
            [read] = (await client.get(f"/v1/session/info/{answer.json['ID']}")).json
            assert_read_back(session, read)

    run(scenario)
