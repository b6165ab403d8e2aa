"""Property test: random valid ACL objects are read back as they were written."""

import time
from datetime import datetime, timedelta, timezone
from random import Random
from typing import Any
from uuid import UUID

import pytest

from tests.svcmesh.api.secured import PEM, Caller, run_as_root

Json = dict[str, Any]
NAMES = ("web", "db", "api-2", "z", "a_b")
TEMPLATE_IDS = {"service": 3, "node": 4, "dns": 5, "nomad-server": 6, "api-gateway": 8}


class Objects:
    """Generates request bodies in the spelling that responses use."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.links: dict[str, list[Json]] = {"policy": [], "role": []}

    def some(self, items: Any) -> list[Any]:
        return self.rng.sample([*items], self.rng.randint(0, min(3, len(items))))

    def text(self) -> str:
        return "".join(self.rng.choices('aZ 9"\\<é\n😀', k=self.rng.randint(0, 8)))

    def datacenters(self, *, is_local: bool = False) -> Json:
        names = [] if is_local else self.some(["dc2", "dc1", "east"])
        return {"Datacenters": names} if names else {}

    def template(self, kind: str, *, is_local: bool) -> Json:
        has_variable = kind not in ("dns", "nomad-server")
        return {
            "TemplateID": str(UUID(int=TEMPLATE_IDS[kind])),
            "TemplateName": f"builtin/{kind}",
            **({"TemplateVariables": {"name": self.rng.choice(NAMES)}} if has_variable else {}),
            **self.datacenters(is_local=is_local),
        }

    def grants(self, *, is_local: bool = False) -> Json:
        return {
            "Description": self.text(),
            "Policies": self.some(self.links["policy"]),
            "ServiceIdentities": [
                {"ServiceName": name, **self.datacenters(is_local=is_local)}
                for name in self.some(NAMES)
            ],
            "NodeIdentities": [{"NodeName": n, "Datacenter": "dc1"} for n in self.some(NAMES)],
            "TemplatedPolicies": [
                self.template(kind, is_local=is_local) for kind in self.some(TEMPLATE_IDS)
            ],
        }

    def policy(self, name: str) -> Json:
        rules = "".join(f'key "{key}"  {{ policy = "read" }} # é\n' for key in self.some(NAMES))
        name = self.rng.choice(("", "Team/")) + name
        return {"Name": name, "Description": self.text(), "Rules": rules, **self.datacenters()}

    def role(self, name: str) -> Json:
        return {"Name": name, **self.grants()}

    def token(self, _: str) -> Json:
        is_local = self.rng.random() < 0.5
        zone = timezone(timedelta(minutes=self.rng.choice((0, 120, -210, -30, 345))))
        expires = datetime.fromtimestamp(int(time.time()) + self.rng.randint(600, 80_000), zone)
        return {
            "AccessorID": str(UUID(int=self.rng.getrandbits(128))),
            "SecretID": str(UUID(int=self.rng.getrandbits(128))),
            "Local": is_local,
            "ExpirationTime": expires.isoformat().replace("+00:00", "Z"),
            "Roles": self.some(self.links["role"]),
            **self.grants(is_local=is_local),
        }

    def auth_method(self, name: str) -> Json:
        return {
            "Name": name,
            "Type": "jwt",
            "DisplayName": self.text(),
            "Description": self.text(),
            "MaxTokenTTL": self.rng.choice(("1m30s", "8h0m0s")),
            "TokenLocality": self.rng.choice(("", "local", "global")),
            "Config": {
                "JWTValidationPubKeys": self.rng.choice((PEM, [PEM])),
                "BoundAudiences": self.some(NAMES),
                "ClaimMappings": {"sub": "user"},
                "ClockSkewLeeway": self.rng.choice((-1, 3 * 10**10, 3e10, "30000000000", "30s")),
            },
        }

    def binding_rule(self, _: str) -> Json:
        name = self.rng.choice((*NAMES, "a-${value.user}"))
        bind_type = self.rng.choice(("service", "node", "role", "policy", "templated-policy"))
        is_template = bind_type == "templated-policy"
        return {
            "AuthMethod": "N0",
            "Description": self.text(),
            "Selector": self.rng.choice(("", 'value.user  != "x"')),
            "BindType": bind_type,
            "BindName": "builtin/node" if is_template else name,
            "BindVars": {"name": name} if is_template else None,
        }


def assert_same(written: Json, read: Json) -> None:
    """Compare the written fields. Responses may omit the empty ones."""
    assert {key: read.get(key) or None for key in written} == {
        key: value or None for key, value in written.items()
    }


@pytest.mark.parametrize("seed", range(8))
def test_created_and_updated_objects_are_read_back_unchanged(seed: int) -> None:
    async def scenario(call: Caller) -> None:
        objects = Objects(seed)
        for kind, key, immutable in (
            ("policy", "ID", ()),
            ("role", "ID", ()),
            ("token", "AccessorID", ("AccessorID", "SecretID", "ExpirationTime")),
            ("auth-method", "Name", ()),
            ("binding-rule", "ID", ()),
        ):
            generate = getattr(objects, kind.replace("-", "_"))
            for name in ("N0", "N1", "N2"):
                body = generate(name)
                created = await call("PUT", kind, body)
                assert created.status == 200, created.text
                path = f"{kind}/{created.json[key]}"
                assert (await call("GET", path)).json == created.json
                assert_same(body, created.json)
                while (update := generate(name)).get("Local") != body.get("Local"):
                    pass
                update |= {field: body[field] for field in immutable}
                assert (await call("PUT", path, update)).status == 200
                read = (await call("GET", path)).json
                assert_same(update, read)
                if kind in objects.links:
                    objects.links[kind].append({"ID": read["ID"], "Name": read["Name"]})

    run_as_root(scenario)
