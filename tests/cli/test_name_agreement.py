"""`why` and `resolve` agree with the DNS server of a real agent, for each form of a name."""

import json
import re
from urllib.request import Request, urlopen

import pytest
from dnslib import DNSRecord

from svcmesh.client import Client, Registration
from svcmesh.testing import dev_agent
from tests.interop.processes import wait_until

pytestmark = pytest.mark.slow

ADDRESSES = {"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}
INSTANCES = {"a": ("primary", "passing"), "b": ("replica", "warning"), "c": ("backup", "critical")}
UNKNOWN_NAMES = ("db.service.dc9", "typo.query", "db.connect")
POLICIES = {
    "old": "primary.db",
    "dead": "backup.db",
    "rw.shop": "primary.db",
    "backup.db": "replica.db",
}
QUERIES = {
    "main": {"Tags": ["primary"]},
    "others": {"Tags": ["!primary"]},
    "strict": {"Tags": ["replica"], "OnlyPassing": True},
    "lenient": {"Tags": ["backup"], "IgnoreCheckIDs": ["service:c"]},
    "meta": {"ServiceMeta": {"disk": "ssd"}},
    "far": {"Tags": ["backup"], "Failover": {"NearestN": 1}},
}


def send(agent, method, path, body=None):
    request = Request(f"{agent.address}/v1/{path}", json.dumps(body).encode(), method=method)
    urlopen(request).close()


@pytest.fixture(scope="module")
def agent():
    with dev_agent() as agent:
        for name, (tag, status) in INSTANCES.items():
            service = {"ID": name, "Name": "db", "Address": ADDRESSES[name], "Port": 5432}
            check = {"TTL": "1h", "Status": status}
            send(agent, "PUT", "agent/service/register", service | {"Tags": [tag], "Check": check})
        for name, target in POLICIES.items():
            send(agent, "PUT", f"routing/{name}", {"Targets": [{"Name": target, "Weight": 1}]})
        for name, criteria in QUERIES.items():
            send(agent, "POST", "query", {"Name": name, "Service": {"Service": "db", **criteria}})
        template = {"Name": "role-", "Template": {"Type": "name_prefix_match"}}
        template["Service"] = {"Service": "db", "Tags": ["${name.suffix}"]}
        send(agent, "POST", "query", template)
        yield agent


@pytest.fixture
def svcmesh(run, agent):
    def output(command, *args):
        result = run(command, f"-http-addr={agent.address}", *args)
        is_unknown = command == "why" and args[-1].startswith(UNKNOWN_NAMES)
        assert (result.status, result.err) == (1 if is_unknown else 0, "")
        return result.out

    return output


@pytest.mark.parametrize(
    ("short", "suffix", "expected"),
    [
        ("db", ".service", "ab"),
        ("Primary.DB", ".service", "a"),
        ("typo.db", ".service", ""),
        ("primary.db.service", "", "a"),
        ("primary.db.service.dc1", "", "a"),
        ("backup.db.service.dc1", "", ""),
        ("db.service.dc9", "", ""),
        ("backup.db", ".service", "b"),
        ("old", ".service", "a"),
        ("dead", ".service", ""),
        ("rw.shop", ".service", "a"),
        ("_db._tcp", "", "ab"),
        ("_db._primary.service", "", "a"),
        ("_db._typo", "", ""),
        ("_db._backup.dc1", "", ""),
        ("main.query", "", "a"),
        ("main.query.dc1", "", "a"),
        ("others.query", "", "b"),
        ("strict.query", "", ""),
        ("lenient.query", "", "c"),
        ("meta.query", "", ""),
        ("far.query", "", ""),
        ("role-replica.query", "", "b"),
        ("role-backup.query", "", ""),
        ("typo.query", "", ""),
        ("db.connect", "", ""),
    ],
)
def test_why_and_resolve_agree_with_dns(svcmesh, agent, short, suffix, expected):
    full, addresses = f"{short}{suffix}.consul", [ADDRESSES[name] for name in expected]
    reply = DNSRecord.parse(DNSRecord.question(full).send("127.0.0.1", agent.dns_port, timeout=30))
    assert sorted(str(record.rdata) for record in reply.rr) == addresses
    # The short name in an unknown datacenter could be any domain.
    for name in [full] if "dc9" in short else [short, full]:
        why, resolved = (
            json.loads(svcmesh(one, "-format=json", name)) for one in ("why", "resolve")
        )
        assert sorted(record["Data"] for record in resolved["Answers"]) == addresses
        reasons = {one["ServiceID"]: one["Reasons"] for one in why["Instances"]}
        assert reasons == {one["ServiceID"]: one["Reasons"] for one in resolved["Instances"]}
        assert sorted(one for one in reasons if not reasons[one]) == [*expected]
        lines = svcmesh("why", name).splitlines()
        assert [line[0] for line in lines if line.endswith("included in DNS")] == [*expected]


@pytest.mark.parametrize("name", ["example.com", "www.service.com", "primary.db."])
def test_resolve_does_not_complete_other_domains(svcmesh, name):
    assert svcmesh("resolve", name).startswith(f"{name.rstrip('.')}. A: ")


def test_why_gives_the_reasons_of_the_name_and_not_those_of_its_service(svcmesh):
    output = svcmesh("why", "strict.query")
    assert output.startswith("strict.query.consul resolves to no instance\n")
    assert "because it has no tag replica" in output
    assert "because its check service:b (Service 'db' check) is warning" in output
    assert "because its check" not in svcmesh("why", "lenient.query")
    assert "has asked no other datacenter" in svcmesh("why", "far.query")


def test_tag_check_of_the_python_client_is_shown_as_on_or_off(svcmesh, agent):
    probe = {"HTTP": f"{agent.address}/v1/kv/absent", "Interval": "1s"}
    checks = [
        {"CheckID": "listed", "Tag": "primary", "PassingStatusCodes": [404], **probe},
        {"CheckID": "unlisted", "Tag": "replica", **probe},
    ]
    with Client(agent.address) as client, client.register(Registration("cache", checks=checks)):
        wait_until(
            lambda: "resolves to 1 instance" in svcmesh("why", "primary.cache"), what="the tag"
        )
        output = svcmesh("why", "cache")
    assert "its tag check listed is on" in output
    assert "its tag check unlisted is off" in output
    assert 'Tag "replica" is off' in output


def test_default_policy_does_not_change_the_explanation_of_a_name_that_it_does_not_answer(run):
    def explain(agent):
        words = (("why", "down"), ("why", "typo"), ("resolve", "down"), ("why", "a.down"))
        results = (run(command, f"-http-addr={agent.address}", name) for command, name in words)
        return [(one.status, re.sub(r"[0-9.]+ ?m?s\b", "", one.out + one.err)) for one in results]

    with dev_agent() as agent:
        check = {"TTL": "1h", "Status": "critical"}
        send(agent, "PUT", "agent/service/register", {"Name": "down", "Check": check})
        wait_until(lambda: explain(agent) == explain(agent), what="stable explanations")
        before = explain(agent)
        send(agent, "PUT", "routing/*", {"NearestN": 1})
        assert explain(agent) == before
