"""Commands accept a DNS name in place of the name of a service or node."""

import pytest

from tests.cli.test_why import FOUND


@pytest.fixture(autouse=True)
def _agent(api):
    api.answer("/v1/agent/self", {"DebugConfig": {"DNSDomain": "corp.", "DNSAltDomain": ""}})
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2"])
    api.answer("/v1/lookups", {"Lookups": [], "Unused": ["a.service.corp"]})


@pytest.mark.parametrize(
    ("command", "path"),
    [
        ("why web.service.corp", "agent/why/service/web?former="),
        ("why v2.web.service.dc1.corp.", "agent/why/service/web?former="),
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
    lookups = [one for one in api.paths() if not one.startswith("/v1/catalog/")]
    assert lookups[-1] == f"/v1/{path}"


def test_node_whose_own_name_looks_like_a_dns_name_wins(run, api):
    api.answer("/v1/agent/why/web.service.corp", FOUND)
    assert run("why", "web.service.corp").out.startswith("n7 has failed")


def test_default_domains_apply_without_permission_to_read_the_agent(run, api):
    api.answer("/v1/agent/self", "Permission denied", status=403)
    api.answer("/v1/agent/why/n7", FOUND)
    assert run("why", "n7.node.consul").out.startswith("n7 has failed")


def test_name_in_another_datacenter_is_not_explained_with_local_instances(run):
    result = run("why", "web.service.dc2.corp")
    assert (result.status, "is in the datacenter dc2" in result.err) == (1, True)
