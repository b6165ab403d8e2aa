"""The cutover's client for the Consul servers."""

import json
from collections.abc import Mapping
from contextlib import AsyncExitStack, closing

import pytest

from svcmesh.migration.cutover.consul import ConsulCluster, ConsulError
from svcmesh.net.rpc import OutgoingTlsPolicy
from tests.svcmesh.migration.coexistence.consul import (
    FakeRequest,
    FakeResponse,
    closed_address,
    consul,
)

LEADS, NONE = FakeResponse(b'"10.0.0.1:8300"'), FakeResponse(b'""')
SILENT, MIGRATED = FakeResponse(status=0), FakeResponse(status=421)


@pytest.mark.parametrize(
    ("servers", "expected"),
    [
        ([NONE, LEADS], True),
        ([SILENT, LEADS], True),
        ([NONE, MIGRATED], False),
        ([SILENT, NONE], None),
        ([FakeResponse(b"", 500)], None),
    ],
)
async def test_leader_is_detected_without_acl_permissions(
    servers: list[FakeResponse], expected: bool | None
) -> None:
    """`None` means that the result cannot be determined. Stopped servers are ignored."""
    async with AsyncExitStack() as stack:
        addresses = [await closed_address()]
        for told in servers:

            async def answer(asked: FakeRequest, told: FakeResponse = told) -> FakeResponse:
                if asked.target == "/v1/status/leader":
                    return told
                return FakeResponse(b"Permission denied", 403)

            addresses.append((await stack.enter_async_context(consul(answer))).address)
        cluster = ConsulCluster(addresses, rules=OutgoingTlsPolicy, datacenter="dc1", token="wrong")
        stack.callback(cluster.close)
        if expected is None:
            with pytest.raises(ConsulError, match="cannot get the leader status"):
                await cluster.has_leader()
        else:
            assert await cluster.has_leader() is expected


EVERYTHING = " ".join(
    f'{one}_prefix "" {{ policy = "read" }}' for one in ("key", "node", "service", "session")
)


@pytest.mark.parametrize(
    ("rules", "datacenters", "hidden"),
    [
        (EVERYTHING, None, ""),
        (EVERYTHING, ["dc1"], ""),
        (EVERYTHING, ["dc2"], "key"),
        ('acl = "write" operator = "read"', None, "key"),
        (EVERYTHING + 'key_prefix "vault/" { policy = "deny" }', None, "key"),
        (EVERYTHING + 'session "n1" { policy = "deny" }', None, "session"),
    ],
)
async def test_token_that_cannot_read_everything_is_rejected(
    rules: str, datacenters: list[str] | None, hidden: str
) -> None:
    """Consul would filter keys out of its listings, as if they had been deleted."""
    policy = {"Rules": rules} | ({"Datacenters": datacenters} if datacenters else {})
    await check_token({}, policy, hidden=hidden)


def templated(name: str, **fields: object) -> dict[str, object]:
    return {"TemplatedPolicies": [{"TemplateName": name, **fields}]}


@pytest.mark.parametrize(
    ("grants", "hidden"),
    [
        ({}, "node"),
        ({"ServiceIdentities": [{"ServiceName": "web"}]}, ""),
        ({"ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc2"]}]}, "node"),
        ({"NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]}, "node"),
        (templated("builtin/dns"), ""),
        (templated("builtin/dns", Datacenters=["dc2"]), "node"),
        (templated("builtin/service", TemplateVariables={"name": "web"}), ""),
        (templated("builtin/unknown"), "node"),
    ],
)
async def test_identities_and_templated_policies_count_toward_the_tokens_permissions(
    grants: dict[str, object], hidden: str
) -> None:
    await check_token(grants, reads_all("key", "session"), hidden=hidden)


@pytest.mark.parametrize(("datacenter", "hidden"), [("dc1", ""), ("dc2", "service")])
async def test_node_identity_allows_reading_services_in_its_datacenter(
    datacenter: str, hidden: str
) -> None:
    grants = {"NodeIdentities": [{"NodeName": "n1", "Datacenter": datacenter}]}
    await check_token(grants, reads_all("key", "node", "session"), hidden=hidden)


async def test_single_rule_template_counts_toward_the_tokens_permissions() -> None:
    read_key_prefix = templated(
        "builtin/key-prefix-read", TemplateID="00000000-0000-0000-0000-000000000014"
    )
    await check_token(read_key_prefix, reads_all("node", "service", "session"), hidden="")


@pytest.mark.parametrize(("rules", "hidden"), [("", ""), ('key "k" { policy = "deny" }', "key")])
async def test_default_policy_allow_covers_what_no_rule_denies(rules: str, hidden: str) -> None:
    await check_token({}, {"Rules": f'acl = "write" {rules}'}, hidden=hidden, default="allow")


async def test_legacy_rules_count_toward_the_tokens_permissions() -> None:
    legacy = {"Rules": 'key "vault/" { policy = "deny" }'}
    await check_token(legacy, {"Rules": 'acl = "write"'}, hidden="key", default="allow")


def reads_all(*resources: str) -> dict[str, object]:
    return {"Rules": " ".join(f'{one}_prefix "" {{ policy = "read" }}' for one in resources)}


async def check_token(
    grants: Mapping[str, object],
    policy: Mapping[str, object],
    *,
    hidden: str,
    default: str = "deny",
) -> None:
    """Assert that a token is rejected because of the resource `hidden`, or accepted if it is empty.

    The token has `grants`, and a role with `policy`.
    """
    answers: dict[str, object] = {
        "/v1/agent/self": {
            "Config": {"NodeName": "s1"},
            "DebugConfig": {"ACLResolverSettings": {"ACLDefaultPolicy": default}},
        },
        "/v1/operator/raft/configuration": {"Servers": []},
        "/v1/acl/token/self": {"Roles": [{"ID": "r"}], **grants},
        "/v1/acl/role/r": {"Policies": [{"ID": "p"}]},
        "/v1/acl/policy/p": policy,
    }

    async def answer(asked: FakeRequest) -> FakeResponse:
        return FakeResponse(json.dumps(answers[asked.target]).encode())

    async with consul(answer) as one:
        cluster = ConsulCluster([one.address], rules=OutgoingTlsPolicy, datacenter="dc1", token="t")
        with closing(cluster):
            if hidden:
                with pytest.raises(ConsulError, match=f"not allowed to read every {hidden}"):
                    await cluster.discover()
            else:
                await cluster.discover()


async def test_any_token_is_accepted_if_acls_are_disabled() -> None:
    async def answer(asked: FakeRequest) -> FakeResponse:
        if asked.target.startswith("/v1/acl/"):
            return FakeResponse(b"ACL support disabled", 401)
        return FakeResponse(json.dumps({"Config": {"NodeName": "s1"}, "Servers": []}).encode())

    async with consul(answer) as one:
        cluster = ConsulCluster([one.address], rules=OutgoingTlsPolicy, datacenter="dc1", token="")
        with closing(cluster):
            await cluster.discover()
            assert cluster.nodes == {"s1"}
