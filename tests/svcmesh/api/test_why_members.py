"""`/v1/agent/why/...` and `/v1/agent/doctor`."""

from gossip.driver.diagnosis import Diagnosis
from gossip.serf.events import MemberStatus
from gossip.swim.extensions.history import Reason, StateChange, Step
from gossip.types import Address, Incarnation, MemberName
from svcmesh.catalog.records import CheckRecord, NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import OwnNode
from svcmesh.diagnostics.detectors.agent import AgentFacts
from svcmesh.diagnostics.doctor import DoctorReport, MemberReport, MemberStatusReport
from svcmesh.diagnostics.findings import Facts
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent, member

AT_UTC = 1_700_000_000.25


def timeline_entry(step: Step, by: str, reason: Reason | None = None) -> tuple[float, StateChange]:
    return AT_UTC, StateChange(5.0, step, MemberName(by), reason, Incarnation(7))


async def test_why_reports_status_and_each_step_with_source_and_reason(
    client: Client, agent: FakeAgent
) -> None:
    agent.doctor.member_reports["n 7"] = MemberStatusReport(
        member("n 7", MemberStatus.FAILED),
        (
            timeline_entry(Step.SUSPECTED, "n3", Reason.REFUSED),
            timeline_entry(Step.FAILED, "n4", Reason.TIMEOUT),
        ),
    )
    answer = (await client.get("/v1/agent/why/n%207")).json
    assert answer["Node"] == "n 7"
    assert answer["Status"] == "failed"
    assert answer["Address"] == "127.0.0.9:8301"
    assert answer["Timeline"][0] == {
        "At": "2023-11-14T22:13:20.250Z",
        "Step": "suspected",
        "By": "n3",
        "Reason": "refused",
        "Incarnation": 7,
        "Text": "suspected by n3: its host refused the connection",
    }
    assert answer["Timeline"][1]["Text"] == "declared failed by n4: no answer"


async def test_reaped_member_still_has_its_timeline(client: Client, agent: FakeAgent) -> None:
    agent.doctor.member_reports["gone"] = MemberStatusReport(
        None, (timeline_entry(Step.LEFT, "gone", Reason.LEAVE),)
    )
    answer = (await client.get("/v1/agent/why/gone")).json
    assert (answer["Status"], answer["Address"]) == ("forgotten", "")


async def test_an_unknown_name_is_not_found(client: Client) -> None:
    answer = await client.get("/v1/agent/why/nobody")
    assert answer.status == 404
    assert "nobody" in answer.text


async def test_the_doctor_reports_each_member_in_milliseconds(
    client: Client, agent: FakeAgent
) -> None:
    diagnosis = Diagnosis(
        MemberName("n2"), Address("127.0.0.2", 8301), 0.0012344, 1, 1200, None, "refused"
    )
    sick = MemberReport(diagnosis, False, "plain text", ("no answer by TCP: refused",))
    own = AgentFacts(0.0015, -2.5, 1)
    agent.doctor.report = DoctorReport(own, "plain text", (sick,))
    answer = (await client.get("/v1/agent/doctor")).json
    assert answer == {
        "Node": "n1",
        "Summary": "",
        "Healthy": False,
        "Problems": [],
        "Details": [],
        "ProblemCount": 0,
        "Notes": [],
        "LoopLagMs": 1.5,
        "ClockDriftMs": -2500.0,
        "HealthScore": 1,
        "Encryption": "plain text",
        "Members": [
            {
                "Node": "n2",
                "Address": "127.0.0.2:8301",
                "Failed": False,
                "Tested": True,
                "UdpRttMs": 1.23,
                "UdpLost": 1,
                "DatagramBytes": 1200,
                "TcpRttMs": None,
                "TcpError": "refused",
                "Encryption": "plain text",
                "Problems": ["no answer by TCP: refused"],
            }
        ],
        "HiddenMembers": 0,
        "HasServers": False,
        "JoinFails": False,
    }


async def test_failing_service_does_not_make_the_cluster_unhealthy(
    client: Client, agent: FakeAgent
) -> None:
    owner = OwnNode(NodeId(agent.node_id))
    agent.change(owner, ServiceRecord("web", "web", port=80))
    agent.change(owner, CheckRecord("c", "HTTP", "critical", "refused", service_id="web"))
    answer = (await client.get("/v1/agent/doctor")).json
    assert (answer["Healthy"], answer["ProblemCount"]) == (True, 1)
    agent.facts = Facts(node="n1", failures={"docker.socket": "refused"})
    assert not (await client.get("/v1/agent/doctor")).json["Healthy"]
