"""The instances that explain the outage of a name, and their filtering by ACLs."""

from asyncio import sleep

import pytest
from msgspec.structs import replace

from dnsserver.wire.records import NXDOMAIN
from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import (
    NODE_MAINTENANCE,
    CheckRecord,
    Kind,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.diagnostics.headline import headline
from svcmesh.diagnostics.problems import Severity
from tests.svcmesh.api.acl_fakes import rules
from tests.svcmesh.diagnostics.lookups.cluster import in_cluster
from tests.svcmesh.routing.fakes import set_policy

REPLICA = ServiceRecord("pg", "pg", tags=("standby",))
PRIMARY = replace(REPLICA, tags=("Primary",), meta={"role": "rw"})
CHECK = CheckRecord("c", "c", "passing", "slow", service_id="pg", service_name="pg")
ROLE = replace(CHECK, id="role", output='Tag "primary" is off: read-only')
CHANGES = {
    "fails": (CHECK, replace(CHECK, status="critical")),
    "warns": (CHECK, replace(CHECK, status="warning")),
    "drains": (None, CheckRecord(NODE_MAINTENANCE, "", "critical")),
    "demoted": (PRIMARY, REPLICA),
    "promoted": (REPLICA, PRIMARY),
    "relabeled": (REPLICA, replace(REPLICA, tags=("standby", "new"))),
    "removed": (PRIMARY, None),
    "replica-removed": (REPLICA, None),
}
TAG, META = {"tags": ("primary",)}, {"service_meta": (("role", "rw"),)}


def diagnose(criteria, events, authorizer=EVERYTHING, name="main.query"):
    """Return the headline and the outage of `name` after events of the form "NODE CHANGE TIME".

    At first, the node `a` has the primary, and `b` and `c` have replicas.
    """
    problems = []

    @in_cluster
    async def scenario(cluster):
        agent = cluster.catalog
        query = QueryRecord(id="1", name="main", claim=1, service="pg", **criteria)
        agent.change(ExternalNode(""), query)
        set_policy(agent.view, "shop", "primary.pg=1")
        for node, service in ("a", PRIMARY), ("b", REPLICA), ("c", REPLICA):
            for record in NodeRecord(node, "10.0.0.2", "dc1"), service, CHECK, ROLE:
                agent.change(ExternalNode(node), record)
        for node, what, at_utc in map(str.split, events.split(",")):
            old, new = CHANGES[what]
            kind = Kind.CHECK if isinstance(new, CheckRecord) else Kind.SERVICE
            change = RecordChanged(ExternalNode(node), kind, (old or new).id, old, new)
            agent.view.apply(change)
            agent.changes.note(change, is_synced=True, now_utc=float(at_utc))
        cluster.server.dns(name, NXDOMAIN)
        await sleep(2)
        agent.lookups = cluster.server.stats
        problems.extend(await agent.findings.problems(ResultFilter(authorizer), age_s_max=0))

    scenario()
    named = [one for one in problems if one.name]
    (outage,) = (one for one in named if one.severity in (Severity.OUTAGE, Severity.WITHDRAWN))
    return headline(named), outage


@pytest.mark.parametrize(
    ("criteria", "events", "reason", "nodes"),
    [
        (TAG, "b fails 1, a fails 50", "a failed a health check", "a"),
        (TAG, "a fails 50, b replica-removed 60", "a failed a health check", "a"),
        (TAG, "a fails 50, b relabeled 60", "a failed a health check", "a"),
        (TAG, "a fails 50, a demoted 60, a promoted 61", "a failed a health check", "a"),
        (TAG, "b promoted 1, b fails 2, a fails 50", "2 health checks failed", "b"),
        ({"tags": ("!standby",)}, "a fails 1, a removed 50", "pg on a was deregistered", "a"),
        ({"tags": ("!standby",)}, "a fails 50, b relabeled 60", "a failed a health check", "a"),
        (TAG, "a demoted 50, b fails 51", "a lost the tag Primary", "a"),
        (TAG, "a demoted 50, a fails 51", "a failed a health check", "aa"),
        (TAG, "a demoted 50, a fails 90", "a lost the tag Primary", "a"),
        (TAG, "a demoted 48, b promoted 49, b fails 50", "b failed a health check", "b"),
        (TAG, "a demoted 48, b promoted 49, b demoted 50", "b lost the tag Primary", "b"),
        (TAG, "a removed 1, b promoted 2, b demoted 50", "b lost the tag Primary", "b"),
        (TAG, "a fails 1, b promoted 2, b demoted 50", "b lost the tag Primary", "ba"),
        (TAG, "b promoted 1, a fails 50, b drains 60", "a failed a health check", "a"),
        (TAG, "a fails 1, a removed 50", "pg on a was deregistered", "a"),
        (TAG | {"only_passing": True}, "a warns 50", "a failed a health check", "a"),
        ({"tags": ("!standby",)}, "a demoted 50", "a no longer matches", "a"),
        (
            {"tags": ("!standby",)},
            "a fails 50, b replica-removed 60",
            "a failed a health check",
            "a",
        ),
        (META, "a demoted 50", "a no longer matches", "a"),
        (META, "a fails 50, b replica-removed 60", "a failed a health check", "a"),
    ],
)
def test_outage_is_explained_by_the_last_instance_that_was_selected(
    criteria, events, reason, nodes
):
    summary, outage = diagnose(criteria, events)
    assert summary == f"main.query is down: {reason}"
    assert (outage.since_utc, [cause.node for cause in outage.causes]) == (50, [*nodes])


def test_cause_of_a_lost_tag_has_the_output_of_its_check():
    _, outage = diagnose(TAG, "a demoted 50")
    assert outage.causes[0].text == "pg lost the tag Primary: read-only"


@pytest.mark.parametrize("events", ["a fails 50", "a demoted 50"])
def test_outage_hides_the_nodes_and_the_query_that_the_token_cannot_read(events):
    summary, outage = diagnose(TAG, events, Authorizer(rules("service:r:pg node:r:b")))
    assert summary == "pg (prepared query) is down: your ACL token cannot read its last instances"
    assert [cause.node for cause in outage.causes] == [""]


def test_maintenance_does_not_hide_that_the_last_instance_failed_and_was_removed():
    events = "b drains 1, c drains 1, a fails 49, a removed 50"
    _, outage = diagnose({}, events, name="pg.service")
    assert (outage.since_utc, outage.summary) == (50, "pg is down: pg on a was deregistered")


@pytest.mark.parametrize("name", ["primary.pg", "shop"])
def test_tag_and_routing_policy_are_explained_like_a_query(name):
    summary, outage = diagnose({}, "a fails 50, b fails 60", name=f"{name}.service")
    assert summary == f"{name} is down: a failed a health check"
    assert (outage.since_utc, outage.under) == (50, None)


def test_token_that_can_read_the_query_sees_its_name():
    token = Authorizer(rules("service:r:pg node:r:* query:r:main"))
    assert diagnose(TAG, "a fails 50", token)[0].startswith("main.query is down")


@pytest.mark.parametrize(
    ("tag", "events"),
    [("standby", "b promoted 1, c promoted 2"), ("primary", "a drains 1, a demoted 50")],
)
def test_tag_that_is_lost_without_its_check_or_in_maintenance_is_withdrawn(tag, events):
    _, problem = diagnose({}, events, name=f"{tag}.pg.service")
    assert problem.severity is Severity.WITHDRAWN
