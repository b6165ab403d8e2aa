"""`/v1/agent/why/service/...`."""

from unittest.mock import MagicMock

from svcmesh.acl.authorizer import Authorizer
from svcmesh.api.why import QUERIES_SHOWN
from svcmesh.catalog.records import (
    CheckRecord,
    HealthStatus,
    Kind,
    NodeId,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode, RecordChanged
from svcmesh.diagnostics.doctor import MemberStatusReport
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent, member

OWNER = OwnNode(NodeId(NODE_ID))


async def test_an_instance_is_explained_check_by_check_with_its_member(
    client: Client, agent: FakeAgent
) -> None:
    agent.doctor.member_reports["n1"] = MemberStatusReport(member("n1"), ())
    agent.change(OWNER, ServiceRecord("a/b", "web", port=80))
    check = CheckRecord("c", "C", HealthStatus.CRITICAL, "refused", service_id="a/b")
    agent.change(OWNER, check)
    agent.changes.note(
        RecordChanged(OWNER, Kind.CHECK, "c", None, check), is_synced=True, now_utc=1.7e9 + 0.5
    )
    answer = (await client.get("/v1/agent/why/service/a%2Fb")).json
    assert answer["AskedOf"] == "n1"
    assert answer["RemembersSince"] == "2023-11-14T22:13:20.000Z"
    (instance,) = answer["Instances"]
    assert not instance["Answered"]
    assert (instance["Node"], instance["Address"], instance["Port"]) == ("n1", "127.0.0.9", 80)
    assert instance["Member"]["Status"] == "alive"
    assert instance["Checks"][0] == {
        "Kind": "service",
        "CheckID": "c",
        "Name": "C",
        "Status": "critical",
        "Since": "2023-11-14T22:13:20.500Z",
        "SeenBy": "n1",
        "Output": "refused",
        "Excludes": True,
        "History": [
            {
                "At": "2023-11-14T22:13:20.500Z",
                "From": "",
                "To": "critical",
                "Output": "refused",
                "WasThere": False,
            }
        ],
    }


async def test_why_service_does_not_match_node_names(client: Client, agent: FakeAgent) -> None:
    agent.doctor.member_reports["n1"] = MemberStatusReport(member("n1"), ())
    assert (await client.get("/v1/agent/why/service/n1")).status == 404
    assert (await client.get("/v1/agent/why/n1")).json["Status"] == "alive"


async def test_unhealthy_instance_lists_its_prepared_queries(
    client: Client, agent: FakeAgent
) -> None:
    agent.change(OWNER, ServiceRecord("web-1", "Web", tags=("v1",)))
    agent.change(OWNER, CheckRecord("c", "C", HealthStatus.CRITICAL, service_id="web-1"))
    for number, (name, service, more) in enumerate(
        (
            ("plain", "web", {}),
            ("tagged", "web", {"tags": ("v1",)}),
            ("other-tag", "web", {"tags": ("v2",)}),
            ("other", "db", {}),
            ("near-", "${name.suffix}", {"template_type": "name_prefix_match"}),
        )
    ):
        query = QueryRecord(id=f"{number}", name=name, claim=1, service=service, **more)
        agent.change(ExternalNode(""), query)
    (found,) = (await client.get("/v1/agent/why/service/web-1")).json["Instances"]
    assert found["Queries"] == [
        {"ID": "0", "Name": "plain"},
        {"ID": "1", "Name": "tagged"},
        {"ID": "4", "Name": "near-Web"},
    ]


async def test_prepared_query_list_of_an_instance_is_truncated(
    client: Client, agent: FakeAgent
) -> None:
    agent.change(OWNER, ServiceRecord("web-1", "web"))
    for number in range(QUERIES_SHOWN + 1):
        (found,) = (await client.get("/v1/agent/why/service/web-1")).json["Instances"]
        assert (len(found["Queries"]), found["MoreQueries"]) == (number, False)
        query = QueryRecord(id=f"{number}", name=f"q{number}", claim=1, service="web")
        agent.change(ExternalNode(""), query)
    (found,) = (await client.get("/v1/agent/why/service/web-1")).json["Instances"]
    assert (len(found["Queries"]), found["MoreQueries"]) == (QUERIES_SHOWN, True)


async def test_instance_that_the_dns_token_cannot_read_is_not_answered(
    client: Client, agent: FakeAgent
) -> None:
    agent.change(OWNER, ServiceRecord("web-1", "web", port=80))
    agent.acl_resolver = MagicMock(dns=MagicMock(authorizer=Authorizer(())))
    (found,) = (await client.get("/v1/agent/why/service/web?by-name")).json["Instances"]
    assert not found["Answered"]
    assert found["HiddenByACLs"].endswith('lacks service:read on "web"')


async def test_confirmed_suspicion_of_the_node_is_reported(
    client: Client, agent: FakeAgent
) -> None:
    agent.change(OWNER, ServiceRecord("web-1", "web", port=80))
    for is_suspected in (True, False):
        agent.view.suspects.update("n1", is_suspected=is_suspected)
        (found,) = (await client.get("/v1/agent/why/service/web")).json["Instances"]
        assert found["Suspected"] is is_suspected


async def test_instance_with_the_default_id_hides_no_other_instance(
    client: Client, agent: FakeAgent
) -> None:
    agent.doctor.member_reports["n1"] = MemberStatusReport(member("n1"), ())
    for service_id in ("shop", "shop-2", "k8s:pod"):
        agent.change(OWNER, ServiceRecord(service_id, "shop"))
    for name, ids in (("shop", ["k8s:pod", "shop", "shop-2"]), ("shop-2", ["shop-2"])):
        answer = (await client.get(f"/v1/agent/why/service/{name}")).json
        assert [one["ServiceID"] for one in answer["Instances"]] == ids
