"""Auth methods and binding rules, and the tokens that logins get from them."""

from unittest.mock import patch

import pytest

from svcmesh.acl.logins import LoginError
from svcmesh.api.acl.issuers import IssuerKeys
from tests.svcmesh.api.secured import METHOD, signed


async def test_invalid_auth_method_is_rejected(leader):
    for fields, error in (
        ({"Type": ""}, "Type should be"),
        ({"Type": "oidc"}, "type oidc are not supported"),
        ({"TokenLocality": "Global"}, "TokenLocality should be"),
        ({"MaxTokenTTL": "59s"}, "cannot be less than"),
        ({"MaxTokenTTL": "-1h"}, "cannot be less than"),
        ({"MaxTokenTTL": "876001h"}, "cannot be more than"),
        ({"TokenTTL": "1h"}, "unknown field"),
    ):
        assert error in await leader.error("auth-method", **METHOD | fields)
    for ttl in "1m0s", "876000h0m0s":
        assert (await leader.put("auth-method", **METHOD | {"MaxTokenTTL": ttl}))[
            "MaxTokenTTL"
        ] == ttl


async def test_update_keeps_the_name_and_type_of_an_auth_method(leader):
    created = await leader.put("auth-method", **METHOD)
    assert "do not match" in await leader.error("auth-method/other", **METHOD)
    assert "not permitted" in await leader.error("auth-method/people", **METHOD | {"Type": "oidc"})
    updated = await leader.put("auth-method/PEOPLE", Config=METHOD["Config"])
    assert updated == await leader.get("auth-method/people")
    for field in "Name", "Type", "CreateIndex":
        assert updated[field] == created[field]


async def test_auth_methods_are_listed_without_their_configuration(leader):
    await leader.put("auth-method", **METHOD, Description="d")
    (listed,) = await leader.get("auth-methods")
    assert {*listed} == {"Name", "Type", "Description", "CreateIndex", "ModifyIndex"}


async def test_invalid_binding_rule_is_rejected(leader):
    await leader.put("auth-method", **METHOD)
    rule = {"AuthMethod": "people", "BindType": "role", "BindName": "a"}
    for fields, error in (
        ({"BindType": "user"}, "invalid BindType"),
        ({"BindVars": {"Name": "a"}}, "BindVars requires"),
        ({"BindName": "a/b"}, "invalid BindName"),
        ({"BindName": "${value.unmapped}"}, "invalid BindName"),
        ({"Selector": "user =="}, "Selector is invalid"),
    ):
        assert error in await leader.error("binding-rule", **rule | fields)


async def test_binding_rule_belongs_to_one_auth_method(leader):
    for name in "People", "robots":
        await leader.put("auth-method", **METHOD | {"Name": name})
    rule = await leader.bind("service", "web")
    assert await leader.get("binding-rules") == [rule]
    assert await leader.get("binding-rules?authmethod=PEOPLE") == [rule]
    assert await leader.get("binding-rules?authmethod=robots") == []
    assert [(await leader.login(name)).status for name in ("people", "robots")] == [200, 403]

    path = f"binding-rule/{rule['ID']}"
    assert "immutable" in await leader.error(path, **rule | {"AuthMethod": "robots"})
    for name in "", "PEOPLE":
        assert (await leader.put(path, **rule | {"AuthMethod": name}))["AuthMethod"] == "People"


async def test_rules_for_missing_roles_and_policies_grant_nothing(leader):
    await leader.put("auth-method", **METHOD)
    for kind in "role", "policy":
        await leader.bind(kind, "missing")
    assert (await leader.login()).status == 403


async def test_claim_is_lowercased_for_a_service_identity(leader):
    await leader.put("auth-method", **METHOD)
    await leader.bind("service", "${value.user}")
    assert (await leader.login(sub="Ann")).json["ServiceIdentities"] == [{"ServiceName": "ann"}]


async def test_login_rejects_unknown_and_unsupported_fields(leader):
    body = {"AuthMethod": "people", "BearerToken": signed()}
    for field, error in ("Typo", "unknown field"), ("Namespace", "not supported"):
        assert error in (await leader.call("POST", "login", body | {field: "a"})).text


@pytest.mark.parametrize(("ttl", "statuses"), [("5m", [200, 403]), ("0s", [200, 200])])
async def test_token_of_a_login_lasts_for_the_auth_methods_ttl(leader, ttl, statuses):
    await leader.put("auth-method", **METHOD | {"MaxTokenTTL": ttl})
    await leader.bind("service", "web")
    secret = (await leader.login()).json["SecretID"]
    for elapsed_s, status in zip((299, 2), statuses, strict=True):
        leader.now_utc += elapsed_s
        assert (await leader.call("GET", "token/self", token=secret)).status == status


async def test_token_of_a_login_cannot_be_cloned_and_no_other_token_can_log_out(leader):
    await leader.put("auth-method", **METHOD)
    await leader.bind("service", "web")
    accessor = (await leader.login()).json["AccessorID"]
    assert "Cannot clone" in await leader.error(f"token/{accessor}/clone")
    assert (await leader.call("POST", "logout")).status == 403


async def test_secondary_datacenter_accepts_only_auth_methods_for_local_tokens(leader):
    leader.become_secondary()
    assert "only allowed in the primary" in await leader.error(
        "auth-method", **METHOD, TokenLocality="global"
    )
    await leader.put("auth-method", **METHOD)
    await leader.bind("service", "web")
    assert (await leader.login()).json["Local"]
    assert (await leader.call("DELETE", "auth-method/missing")).status == 404


@pytest.mark.parametrize(
    ("is_secondary", "locality", "keeps_global_token"),
    [(False, "local", False), (True, "global", False), (True, "local", True)],
)
async def test_deleting_an_auth_method_deletes_its_tokens_unless_they_are_replicated(
    leader, is_secondary, locality, keeps_global_token
):
    async def login(name, locality):
        await leader.put("auth-method", **METHOD | {"Name": name, "TokenLocality": locality})
        await leader.bind("service", "web", name)
        return f"token/{(await leader.login(name)).json['AccessorID']}"

    local, global_ = await login("people", "local"), await login("people", "global")
    unrelated = await login("robots", "global")
    await leader.put("auth-method", **METHOD, TokenLocality=locality)
    if is_secondary:
        leader.become_secondary()

    await leader.call("DELETE", "auth-method/people")

    assert (await leader.call("GET", local)).status == 404
    assert (await leader.call("GET", global_)).status == (200 if keeps_global_token else 404)
    assert (await leader.get(unrelated))["AuthMethod"] == "robots"


async def test_auth_method_whose_keys_cannot_be_fetched_is_rejected(leader):
    with patch.object(IssuerKeys, "of", side_effect=LoginError("issuer is down")):
        assert "issuer is down" in await leader.error("auth-method", **METHOD)


async def test_binding_rule_for_an_unknown_template_or_an_invalid_variable_is_rejected(leader):
    await leader.put("auth-method", **METHOD)
    rule = {"AuthMethod": "people", "BindType": "templated-policy"}
    for template, name in ("builtin/unknown", "web"), ("builtin/service", 'a"b'):
        error = await leader.error(
            "binding-rule", **rule, BindName=template, BindVars={"Name": name}
        )
        assert "invalid BindName or BindVars" in error
