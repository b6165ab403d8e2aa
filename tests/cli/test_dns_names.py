"""Commands accept a DNS name in place of the name of a service or node."""

import pytest

from tests.cli.routing_policies import serve_policy
from tests.cli.why_responses import FOUND


@pytest.fixture(autouse=True)
def _agent(api):
    api.answer("/v1/agent/self", {"DebugConfig": {"DNSDomain": "corp.", "DNSAltDomain": ""}})
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2"])
    api.answer("/v1/lookups", {"Lookups": [], "Unused": ["a.service.corp"]})


@pytest.mark.parametrize(
    ("command", "path"),
    [
        ("why web.service.corp", "agent/why/service/web?former="),
        ("why n7.example.node.corp", "agent/why/n7.example"),
        ("why -node web.service.corp", "agent/why/web.service.corp"),
        ("why web.service.consul", "agent/why/web.service.consul"),
        ("lookups -format=json _web._tcp.service.corp", "lookups?service=web"),
        ("lookups -format=json a.service.corp", "lookups?service=a.service.corp"),
        ("routing read replica.db.service.corp", "routing/replica.db?status="),
    ],
)
def test_dns_name_in_the_agents_domain_is_translated(run, api, command, path):
    run(*command.split())
    for_notes = "catalog/", "agent/members", "agent/why/dns/", "query", "internal/acl/"
    lookups = [one for one in api.paths() if not one.removeprefix("/v1/").startswith(for_notes)]
    assert lookups[-1] == f"/v1/{path}"


def test_node_whose_own_name_looks_like_a_dns_name_wins(run, api):
    api.answer("/v1/agent/why/web.service.corp", FOUND)
    assert run("why", "web.service.corp").out.startswith("n7 has failed")


def test_default_domains_apply_without_permission_to_read_the_agent(run, api):
    api.answer("/v1/agent/self", "Permission denied", status=403)
    api.answer("/v1/agent/why/n7", FOUND)
    assert run("why", "n7.node.consul").out.startswith("n7 has failed")


@pytest.mark.parametrize("domain", ["svcmesh", "corp", "consul"])
def test_alt_domain_adds_to_the_default_domains(run, api, domain):
    settings = {"DNSDomain": "svcmesh.", "DNSAltDomain": "corp."}
    api.answer("/v1/agent/self", {"DebugConfig": settings})
    api.answer("/v1/agent/why/n7", FOUND)
    assert run("why", f"n7.node.{domain}").out.startswith("n7 has failed")


def test_node_in_another_datacenter_is_not_explained_with_a_local_one(run):
    result = run("why", "n7.node.dc2.corp")
    assert (result.status, "is in the datacenter dc2" in result.err) == (1, True)


def test_member_of_the_wan_pool_is_not_called_unknown(run, api):
    api.answer(
        "/v1/agent/members", [{"Name": "b1.dc2", "Addr": "", "Port": 1, "Status": 1, "Tags": {}}]
    )
    assert "run `svcmesh why b1` on an agent in dc2" in run("why", "b1.dc2").err


def test_why_lists_the_instance_that_a_policy_selects_in_another_datacenter(run, api):
    verdict = {
        "Node": "far", "Service": "db", "ServiceID": "", "Datacenter": "dc2", "Address": "10.2.0.1",
        "Port": 80, "Answered": True, "Target": "db.service.dc2", "Reasons": [],
        "ExcludedByPolicy": "", "HiddenByACLs": "",
    }  # fmt: skip
    api.answer(
        "/v1/agent/why/dns/old", {"Policy": "old", "Step": "targets", "Instances": [verdict]}
    )
    assert run("why", "old.service").out.splitlines() == [
        "old.service.corp resolves to 1 instance in dc2, by routing policy old",
        "",
        "db on far.dc2 at 10.2.0.1:80: included in DNS",
        "  routing policy old selects it for the target db.service.dc2",
    ]


def test_why_says_that_the_policy_of_a_service_does_not_apply_to_its_tag(run, api):
    verdict = {
        "Node": "n2", "Service": "web", "ServiceID": "", "Datacenter": "dc2", "Address": "10.2.0.1",
        "Port": 80, "Answered": True, "Target": "", "Reasons": [], "ExcludedByPolicy": "",
        "HiddenByACLs": "",
    }  # fmt: skip
    api.answer("/v1/agent/why/dns/web", {"Policy": "", "Step": "", "Instances": [verdict]})
    note = "The routing policy of web does not apply to v1.web."
    without_policy = run("why", "v1.web.service")
    assert (without_policy.status, note in without_policy.out) == (0, False)
    serve_policy(api, "web")
    assert note in run("why", "v1.web.service").out
