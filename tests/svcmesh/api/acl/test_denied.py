"""`/v1/acl/denied` merges the agents' reports into the rules that each token still lacks."""

from types import SimpleNamespace

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.denials import Denials
from svcmesh.acl.reports import DenialReport
from svcmesh.acl.resolver import UNKNOWN
from tests.svcmesh.api.acl.leader import ROOT_ACCESSOR
from tests.svcmesh.api.fakes import member
from tests.svcmesh.api.secured import READER, SOME_ID


@pytest.fixture
def reports(leader):
    by_node = {}
    leader.agent.denied = SimpleNamespace(reports=lambda: by_node)
    return by_node


def report(*accessors, key="a", at_utc=60):
    denials = Denials(lambda: at_utc)
    for accessor in accessors:
        denials.record(accessor, RequiredAccess(Resource.KEY, AccessLevel.READ, key))
    return DenialReport("", True, denials.pack())


async def test_denials_of_a_token_are_merged_across_agents(leader, reports):
    await leader.put("token", AccessorID=READER.upper(), Description="app")
    reports |= {"n1": report(READER, READER), "n2": report(READER, key="b", at_utc=120)}
    (token,) = (await leader.get("denied"))["Tokens"]
    assert [rule["Count"] for rule in token.pop("Missing")] == [2, 1]
    assert token == {
        "AccessorID": READER.upper(),
        "Description": "app",
        "Rules": ['key "a" { policy = "read" }', 'key "b" { policy = "read" }'],
        "Count": 3,
        "Since": "1970-01-01T00:01:00.000Z",
        "Last": "1970-01-01T00:02:00.000Z",
        "Nodes": ["n1", "n2"],
    }


async def test_tokens_that_are_deleted_expired_or_now_permitted_are_omitted(leader, reports):
    await leader.put("token", AccessorID=READER, ExpirationTTL="1m")
    leader.now_utc += 61
    reports["n1"] = report(SOME_ID, READER, ROOT_ACCESSOR, UNKNOWN.accessor)
    tokens = (await leader.get("denied"))["Tokens"]
    assert [token["AccessorID"] for token in tokens] == [UNKNOWN.accessor]


async def test_enforcing_agents_and_live_agents_without_a_report_are_named(leader, reports):
    leader.agent.table += [member("newer"), member("silent"), member("down", MemberStatus.FAILED)]
    reports |= {"n1": report(), "newer": DenialReport("newer", False, [7])}
    assert await leader.get("denied") == {
        "Tokens": [],
        "Enforced": ["newer"],
        "Unknown": ["silent"],
    }


async def test_agent_that_collects_no_reports_returns_an_error(leader):
    assert (await leader.call("GET", "denied")).status == 500
