"""The ACL endpoints that only report: authorization checks, replication and previews."""

from svcmesh.api.components import AclReplicationStatus
from tests.svcmesh.api.fakes import config
from tests.svcmesh.api.secured import ROOT

AUTHORIZE = "/v1/internal/acl/authorize"


async def test_authorize_reports_each_decision_with_its_rule(leader):
    rule = 'key "a" { policy = "read" }'
    await leader.put("policy", Name="p", Rules=rule)
    secret = (await leader.put("token", Policies=[{"Name": "p"}]))["SecretID"]
    read, listing, write, other = queries = [
        *({"Resource": "key", "Segment": "a", "Access": one} for one in ("read", "list", "write")),
        {"Resource": "operator", "Access": "read"},
    ]
    assert (await leader.api.call("POST", AUTHORIZE, queries, token=secret)).json == [
        read | {"Allow": True, "Rule": rule, "Policy": "p"},
        listing | {"Allow": True, "Rule": rule, "Policy": "p"},
        write | {"Allow": False, "Rule": rule, "Policy": "p"},
        other | {"Allow": False},
    ]


async def test_malformed_requests_are_rejected(leader):
    valid = {"Resource": "key", "Access": "read"}
    for path, body, error in (
        (AUTHORIZE, {}, "expected a list"),
        (AUTHORIZE, [valid, valid | {"Resource": "keys"}], "Invalid ACL resource"),
        (AUTHORIZE, [valid, valid | {"Access": "delete"}], "Invalid access level"),
        (AUTHORIZE, [valid | {"Name": "a"}], "unknown field"),
        ("/v1/acl/templated-policy/preview/builtin/dns", {"Typo": "a"}, "unknown field"),
        ("/v1/acl/rules/translate", "not rules", "Bad request"),
    ):
        answer = await leader.api.call("POST", path, body, token=ROOT)
        assert (answer.status, error in answer.text) == (400, True), answer.text


async def test_replication_status_is_that_of_the_leader(leader):
    async def status():
        found = await leader.get("replication")
        fields = "Enabled", "SourceDatacenter", "ReplicationType", "ReplicatedIndex"
        return [found[field] for field in fields]

    assert await status() == [False, "", "", 0]
    leader.become_secondary()
    leader.agent.acl_replication = AclReplicationStatus(index=7)
    assert await status() == [True, "dc0", "tokens", 7]


async def test_authorize_denies_listing_to_a_reader_if_the_list_policy_is_enabled(leader):
    leader.agent.config = config(hcl=["acl { enabled = true enable_key_list_policy = true }"])
    await leader.put("policy", Name="p", Rules='key_prefix "" { policy = "read" }')
    secret = (await leader.put("token", Policies=[{"Name": "p"}]))["SecretID"]
    queries = [{"Resource": "key", "Access": access} for access in ("read", "list")]
    answer = await leader.api.call("POST", AUTHORIZE, queries, token=secret)
    assert [one["Allow"] for one in answer.json] == [True, False]
