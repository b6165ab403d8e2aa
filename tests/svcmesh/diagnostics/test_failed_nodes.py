"""A failed zone, or many failed nodes, are one problem, which the headline names."""

import asyncio

import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.acl.rules import parse_policy
from svcmesh.catalog.records import Locality, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, NodeHealthChanged, OwnNode
from svcmesh.diagnostics.failed_nodes import merge_failed_nodes
from svcmesh.diagnostics.failure_cause import ANNOUNCED_STOP, FailureCause
from svcmesh.diagnostics.headline import headline
from svcmesh.diagnostics.root_cause import arrange_problems
from svcmesh.lib.loop.steps import run_to_completion
from tests.svcmesh.diagnostics.world import World, check


class Hosts(World):
    def __init__(self):
        super().__init__()
        self.verdicts = {}

    def add(self, names, *services, **fields):
        for name in names.split():
            self.apply(NodeBound(NodeId(name), name, is_alive=True))
            self.put(OwnNode(NodeId(name)), NodeRecord(name, "10.0.1.1", "dc1", **fields))
            for service in services:
                self.put(OwnNode(NodeId(name)), ServiceRecord(service, service, port=80))

    def fail(self, names, verdict=None):
        for name in names.split():
            self.verdicts[name] = verdict or FailureCause(f"declared failed by w{name}")
            self.apply(NodeHealthChanged(NodeId(name), is_alive=False))

    def break_check(self, name, service):
        record = check("critical", service, service_id=service, output="500")
        self.put(OwnNode(NodeId(name)), record)

    def problems(self, authorizer=EVERYTHING):
        catalog = self.explainer.problems(
            lambda name, _: self.verdicts[name], ResultFilter(authorizer), now_utc=self.now_utc
        )
        found = run_to_completion(
            merge_failed_nodes(asyncio.run(catalog.find()), catalog.members())
        )
        return run_to_completion(arrange_problems(found))

    def headline(self):
        return headline(self.problems())


@pytest.fixture
def hosts():
    hosts = Hosts()
    hosts.add("a1 a2 a3 a4 a5 a6", "web", locality=Locality("eu", "eu-a"))
    hosts.add("b1 b2 b3 b4 b5 b6", "web", locality=Locality("eu", "eu-b"))
    return hosts


@pytest.mark.parametrize("failed", ["a1", "a1 a2 a3 b1 b2 b3"])
def test_failed_members_are_distinguished_from_a_failing_node_check(hosts, failed):
    hosts.fail(failed)
    hosts.put(OwnNode(NodeId("b6")), check("critical", "disk", service_id=""))
    nodes = [one for one in hosts.problems() if one.subject == "node"]
    assert {one.metric_subject: one.name == "b6" for one in nodes} == {
        "member": False,
        "node": True,
    }


def test_failed_zone_comes_first_with_its_own_start_time(hosts):
    hosts.fail("a1 b1")
    hosts.break_check("a2", "web")
    hosts.now_utc = 1000.0
    hosts.fail("b2 b3 b4 b5 b6")
    zone, web, node = hosts.problems()
    assert hosts.headline() == "Zone eu-b is down: 6 of 6 hosts, affecting web"
    assert (zone.since_utc, zone.services, zone.cause_count) == (1001.0, ("web",), 6)
    assert (web.under, node.name) == (zone.ref, "a1")
    assert [(one.count, one.text) for one in web.causes] == [(7, "the host has failed"), (1, "500")]


@pytest.mark.parametrize(
    ("failed", "expected"),
    [
        ("b1 b2 b3", "b3, b2 and b1 do not answer"),
        ("b1 b2 b3 b4", "Zone eu-b is down: 4 of 6 hosts"),
        ("a1 a2 b1 b2 b3", "5 nodes do not answer"),
        ("a1 a2 a3 b1 b2 b3", "6 nodes do not answer"),
        ("a1 a2 a3 a4 b1 b2 b3 b4 b5", "Zone eu-b is down: 5 of 6 hosts; zone eu-a is down too"),
    ],
)
def test_zone_is_down_only_if_most_of_its_hosts_have_failed(hosts, failed, expected):
    hosts.fail(failed)
    assert hosts.headline() == expected


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"locality": Locality("us", "a")}, "Zone us/a is down: 3 of 3 hosts"),
        ({"meta": {"zone": "r7"}}, "Zone r7 is down: 3 of 3 hosts"),
        ({"locality": Locality("us")}, "c3, c2 and c1 do not answer"),
    ],
)
def test_zone_is_taken_from_the_locality_or_the_metadata(hosts, fields, expected):
    hosts.add("c1 c2 c3", **fields)
    hosts.fail("c1 c2 c3")
    assert hosts.headline() == expected


def test_zone_counts_only_readable_hosts_and_is_not_named_if_there_is_no_other(hosts):
    hosts.fail("b1 b2 b3 b4")

    def seen(rules):
        return headline(hosts.problems(Authorizer(parse_policy(rules).rules)))

    rules = 'node_prefix "b" { policy = "read" } node "b1" { policy = "deny" }'
    assert seen(rules) == "b4, b3 and b2 do not answer"
    assert seen(f'{rules} node "a1" {{ policy = "read" }}') == "Zone eu-b is down: 3 of 5 hosts"


def test_headline_does_not_name_only_some_of_the_services_of_a_zone(hosts):
    hosts.add("b7", "mail", locality=Locality("eu", "eu-b"))
    hosts.add("a7", "mail")
    hosts.break_check("a1", "web")
    hosts.fail("b1 b2 b3 b7")
    assert hosts.headline() == "Zone eu-b is down: 4 of 7 hosts"


def test_zone_whose_hosts_are_up_is_not_called_down(hosts):
    hosts.fail("b1 b2 b3 b4", FailureCause("refused", is_host_up=True))
    assert hosts.headline() == "Zone eu-b has no running agent on 4 of 6 hosts"


def test_outage_with_another_cause_precedes_the_zone_and_both_are_named(hosts):
    hosts.add("c1", "db")
    hosts.break_check("c1", "db")
    hosts.fail("b1 b2 b3 b4")
    assert hosts.headline() == "db is down: 500; zone eu-b is down too"


def test_many_failed_nodes_become_one_problem_that_names_the_latest(hosts):
    hosts.add("c1", "db")
    hosts.fail("a1 a2 b1 b2 b3")
    assert len(hosts.problems()) == 5
    hosts.fail("c1", FailureCause("refused", is_host_up=True))
    merged, db = hosts.problems()
    assert merged.text == "6 nodes do not answer (no running agent on 1)"
    assert [cause.node for cause in merged.causes] == ["c1", "b3", "b2"]
    assert (merged.cause_count, merged.services, db.under) == (6, ("db", "web"), merged.ref)


def test_headline_names_all_outages_and_only_the_hosts_that_caused_them(hosts):
    hosts.add("c1", "db")
    hosts.add("c2 c3", "mail")
    hosts.add("c4", "cart")
    hosts.fail("a1 c1 c2 c3")
    hosts.break_check("c4", "cart")
    assert hosts.headline() == (
        "c3, c1 and c2 do not answer, taking down mail and db; cart is down too"
    )


def test_outage_is_not_blamed_on_failed_hosts_if_a_check_failed_too(hosts):
    hosts.add("c1 c2 c3", "mail")
    hosts.fail("c1 c2")
    hosts.break_check("c3", "mail")
    assert hosts.headline() == "mail is down"


def test_outage_is_blamed_on_the_failed_host_even_if_a_check_was_flapping(hosts):
    hosts.add("c1", "db")
    old = None
    for status in ["passing", "critical"] * 3 + ["passing"]:
        hosts.put(OwnNode(NodeId("c1")), new := check(status, "db", service_id="db"), old)
        old = new
    assert hosts.headline() == "db is flapping"
    hosts.fail("c1")
    assert hosts.headline() == "c1 does not answer, taking down db"


def test_problem_with_more_instances_precedes_a_newer_one(hosts):
    hosts.add("c1 c2", "mail")
    for name, service in ("a1", "web"), ("a2", "web"), ("c1", "mail"):
        hosts.break_check(name, service)
    assert hosts.headline().startswith("web and mail are degraded")
    hosts.put(OwnNode(NodeId("c1")), check("passing", "mail", service_id="mail"))
    assert hosts.headline() == "2 of 12 instances of web are down"


def test_announced_stop_is_a_warning_unless_instances_are_lost(hosts):
    hosts.add("c1")
    hosts.fail("a1 c1", ANNOUNCED_STOP)
    found = [(one.name, one.severity) for one in hosts.problems()]
    assert found == [("a1", "degraded"), ("c1", "warning")]


@pytest.mark.parametrize(("others", "severity"), [("", "warning"), ("a1", "degraded")])
def test_merged_nodes_are_as_severe_as_the_worst_of_them(hosts, others, severity):
    hosts.add("c1 c2 c3 c4 c5 c6")
    hosts.fail(f"c1 c2 c3 c4 c5 c6 {others}", ANNOUNCED_STOP)
    assert [one.severity for one in hosts.problems()] == [severity]


@pytest.mark.parametrize("verdict", [None, ANNOUNCED_STOP])
def test_headline_calls_a_second_zone_down_only_if_its_hosts_have_failed(verdict):
    hosts = Hosts()
    hosts.add("a1 a2 a3", "web", meta={"zone": "a"})
    hosts.add("b1 b2 b3", meta={"zone": "b"})
    hosts.fail("a1 a2 a3")
    hosts.fail("b1 b2 b3", verdict)
    assert hosts.headline().endswith("b is down too") is (verdict is None)
