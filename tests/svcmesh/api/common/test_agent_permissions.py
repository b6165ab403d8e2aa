"""Each permission that a change to a local service or check needs."""

from types import SimpleNamespace

import pytest

from svcmesh.api.common.agent_permissions import with_token
from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.services.definitions.services import ServiceDefinition
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.direct import DirectApi, call_for

SERVICE, CHECK = "service/register", "check/register"
TTL = {"Name": "new", "TTL": "1h"}


def alias(**target):
    return {"Name": "api", "Check": target}


@pytest.mark.parametrize(
    ("path", "body", "needs"),
    [
        (SERVICE, {"Name": "api", "ID": "web-1"}, "service:w:api service:w:web"),
        (
            SERVICE,
            {"Name": "api", "Check": TTL | {"CheckID": "of-web"}},
            "service:w:api service:w:web",
        ),
        (SERVICE, alias(AliasService="web-1"), "service:w:api service:r:web"),
        (SERVICE, alias(AliasService="unknown"), "service:w:api service:r:unknown"),
        (SERVICE, alias(AliasNode="FAR"), "service:w:api node:r:far"),
        (
            SERVICE,
            alias(AliasNode="far", AliasService="web-1"),
            "service:w:api node:r:far service:r:db",
        ),
        (
            SERVICE,
            alias(AliasNode="gone", AliasService="a"),
            "service:w:api node:r:gone service:r:a",
        ),
        (CHECK, TTL | {"ServiceID": "web-1"}, "service:w:web"),
        (CHECK, TTL | {"ID": "of-web"}, "service:w:web node:w:n1"),
        (CHECK, {"Name": "new", "AliasService": "web-1"}, "node:w:n1 service:r:web"),
        ("check/pass/of-web", None, "service:w:web"),
        ("service/deregister/web-1", None, "service:w:web"),
    ],
)
@in_virtual_time
async def test_change_needs_all_of_its_permissions_and_no_other(path, body, needs):
    lacking = {need: needs.replace(need, "") for need in needs.split()}
    agent = agent_with_acls(Tokens({"owner": "service:w:web", "complete": needs, **lacking}))
    for record in NodeRecord("far", "10.0.0.1", "dc1"), ServiceRecord("web-1", "db"):
        agent.catalog.put_external("far", record)
    api, web = (
        DirectApi(agent),
        {"Name": "web", "ID": "web-1", "Check": TTL | {"CheckID": "of-web"}},
    )
    assert (await api.call("PUT", f"/v1/agent/{SERVICE}", web, token="owner")).status == 200

    for token in *lacking, "complete":
        answer = await api.call("PUT", f"/v1/agent/{path}", body, token=token)
        assert (answer.status == 403) is (token != "complete"), token
    await agent.close()


def test_token_is_stored_with_a_definition_only_if_consul_needs_it(agent):
    def stored():
        definition = ServiceDefinition(ServiceRecord("web", "web"), token="body")
        return [with_token(call_for(agent, one), definition).token for one in ("/", "/?token=url")]

    assert stored() == ["", ""]
    for is_needed, tokens in (False, ["", ""]), (True, ["body", "url"]):
        agent.upstream = SimpleNamespace(needs_registration_tokens=is_needed)
        assert stored() == tokens
