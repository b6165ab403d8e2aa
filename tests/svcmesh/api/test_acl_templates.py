"""Templated policies, binding rules that grant them, and the built-in read-only policy."""

import pytest

from svcmesh.acl.records import GLOBAL_READ_ONLY
from svcmesh.acl.rules import parse_policy
from svcmesh.acl.templates import TEMPLATES, Template
from tests.svcmesh.api.secured import METHOD, Caller, run_as_root, signed

WEB = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}}


@pytest.mark.parametrize("template", TEMPLATES.values(), ids=TEMPLATES)
def test_previewed_rules_are_the_enforced_rules(template: Template) -> None:
    parsed = parse_policy(template.render("web"), policy="p").rules
    assert {*parsed} == {*template.rules("web", origin="p")}


@pytest.mark.parametrize(
    ("use", "text"),
    [
        ({"TemplateName": "builtin/workload-identity"}, "no such templated policy"),
        ({"TemplateName": "builtin/node"}, '"builtin/node": the variable "name" is required'),
        ({**WEB, "TemplateVariables": {"Name": 'a" {'}}, 'the variable "name" is invalid'),
        ({**WEB, "TemplateName": "builtin/dns"}, "it has no variables"),
        ({**WEB, "Datacenters": ["dc1"]}, "on a local token"),
    ],
)
def test_invalid_templated_policy_is_rejected(use: dict[str, object], text: str) -> None:
    async def scenario(call: Caller) -> None:
        answer = await call("PUT", "token", {"Local": True, "TemplatedPolicies": [use]})
        assert (answer.status, text in answer.text) == (500, True), answer.text

    run_as_root(scenario)


def test_templates_are_listed_read_and_previewed() -> None:
    async def scenario(call: Caller) -> None:
        listed = (await call("GET", "templated-policies")).json
        assert listed["builtin/dns"]["Schema"] == ""
        for name in ("builtin/node", "builtin%2Fnode"):
            assert (await call("GET", f"templated-policy/name/{name}")).json == listed[
                "builtin/node"
            ]
        assert (await call("GET", "templated-policy/name/other")).status == 404
        assert (await call("GET", "templated-policies", token="")).status == 403
        preview = "templated-policy/preview/builtin/service"
        assert (
            'service "a-sidecar-proxy"'
            in (await call("POST", preview, {"Name": "a"})).json["Rules"]
        )
        assert (await call("POST", preview)).status == 400

    run_as_root(scenario)


def test_service_filter_matches_direct_links_and_expansion_includes_roles() -> None:
    async def scenario(call: Caller) -> None:
        await call("PUT", "role", {"Name": "r", "TemplatedPolicies": [WEB]})
        bodies = (
            {"TemplatedPolicies": [WEB, WEB]},
            {"ServiceIdentities": [{"ServiceName": "web"}]},
            {"Roles": [{"Name": "r"}]},
        )
        *direct, by_role = [(await call("PUT", "token", body)).json for body in bodies]
        assert len(direct[0]["TemplatedPolicies"]) == 1
        listed = (await call("GET", "tokens?servicename=web")).json
        assert {token["AccessorID"] for token in listed} == {t["AccessorID"] for t in direct}
        expanded = (await call("GET", f"token/{by_role['AccessorID']}?expanded")).json
        assert [role["Name"] for role in expanded["ExpandedRoles"]] == ["r"]
        assert 'service "web"' in expanded["ExpandedPolicies"][0]["Rules"]

    run_as_root(scenario)


def test_login_gets_policies_and_templated_policies() -> None:
    async def scenario(call: Caller) -> None:
        await call("PUT", "auth-method", METHOD)
        await call("PUT", "policy", {"Name": "users/ann"})
        template = {"BindType": "templated-policy", "BindName": "builtin/service"}
        for rule, status in (
            ({"BindType": "policy", "BindName": "users/${value.user}"}, 200),
            ({**template, "BindVars": {"Name": "${value.user}"}}, 200),
            ({**template, "BindVars": {"Name": "${value.other}"}}, 500),
            (template, 500),
        ):
            answer = await call("PUT", "binding-rule", {"AuthMethod": "people", **rule})
            assert answer.status == status
        login = {"AuthMethod": "people", "BearerToken": signed()}
        token = (await call("POST", "login", login)).json
        assert [policy["Name"] for policy in token["Policies"]] == ["users/ann"]
        assert token["TemplatedPolicies"][0]["TemplateVariables"] == {"name": "ann"}
        denied = await call("POST", "login", {**login, "BearerToken": signed(sub="Ann")})
        assert (denied.status, "uppercase" in denied.text) == (403, True)

    run_as_root(scenario)


def test_read_only_policy_is_listed_only_while_it_is_used() -> None:
    async def scenario(call: Caller) -> None:
        async def is_listed() -> bool:
            return GLOBAL_READ_ONLY in [row["ID"] for row in (await call("GET", "policies")).json]

        assert not await is_listed()
        await call("PUT", "role", {"Name": "r", "Policies": [{"Name": "builtin/global-read-only"}]})
        assert await is_listed()

    run_as_root(scenario)


def test_read_only_policy_grants_reads_and_cannot_be_changed() -> None:
    async def scenario(call: Caller) -> None:
        policy = (await call("GET", "policy/name/builtin/global-read-only")).json
        secret = (await call("PUT", "token", {"Policies": [{"ID": policy["ID"]}]})).json["SecretID"]
        assert (await call("GET", "policies", token=secret)).status == 200
        assert (await call("PUT", "token", {}, token=secret)).status == 403
        path = f"policy/{GLOBAL_READ_ONLY}"
        for change in ({"Rules": ""}, {"Name": "other"}):
            assert (await call("PUT", path, policy | change)).status == 500
        assert (await call("DELETE", path)).status == 500

    run_as_root(scenario)
