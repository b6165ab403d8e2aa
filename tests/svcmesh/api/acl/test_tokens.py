"""ACL tokens: expiry, immutable fields, filters, and the datacenter that owns a token."""

from datetime import UTC, datetime

import pytest

from svcmesh.acl.records import ANONYMOUS, RESERVED
from tests.svcmesh.api.acl.leader import FROM_PRIMARY, ROOT_ACCESSOR
from tests.svcmesh.api.secured import METHOD, READER, ROOT, SOME_ID

LATER = "2030-01-01T02:00:00+02:00"


def path_of(token):
    return f"token/{token['AccessorID']}"


async def test_invalid_token_is_not_created(leader):
    for fields, error in (
        ({"AccessorID": "x"}, "UUID must be 36 characters"),
        ({"AccessorID": RESERVED.ljust(36, "f")}, "are reserved"),
        ({"Rules": 'acl = "write"'}, "Rules cannot be specified"),
        ({"CreateTime": "x"}, "expected a time"),
        ({"ExpirationTTL": "-1h"}, "should be > 0"),
        ({"ExpirationTTL": "1h", "ExpirationTime": LATER}, "cannot both be set"),
    ):
        assert error in await leader.error("token", **fields)


async def test_expiration_time_keeps_its_time_zone(leader):
    assert (await leader.put("token", ExpirationTime=LATER))["ExpirationTime"] == LATER
    assert "ExpirationTime" not in await leader.put("token")


@pytest.mark.parametrize(("age_s", "exists"), [(59, True), (61, False)])
async def test_expired_token_cannot_be_listed_read_updated_or_cloned(leader, age_s, exists):
    token = await leader.put("token", ExpirationTTL="1m")
    leader.now_utc += age_s
    assert (token["AccessorID"] in str(await leader.get("tokens"))) is exists
    for method, suffix in ("GET", ""), ("PUT", ""), ("PUT", "/clone"):
        answer = await leader.call(method, path_of(token) + suffix, {})
        assert (answer.status == 200) is exists


async def test_update_keeps_the_secret_and_the_expiry_that_it_omits(leader):
    token = await leader.put("token", ExpirationTTL="1h")
    updated = await leader.put(path_of(token), Description="new")
    assert updated["Description"] == "new"
    for field in "AccessorID", "SecretID", "ExpirationTime", "CreateIndex":
        assert updated[field] == token[field]


async def test_update_cannot_change_the_accessor_id_or_the_auth_method(leader):
    await leader.put("auth-method", **METHOD)
    await leader.bind("service", "web")
    path = path_of((await leader.login()).json)
    assert "do not match" in await leader.error(path, Local=True, AccessorID=SOME_ID)
    assert "Cannot change AuthMethod" in await leader.error(path, Local=True, AuthMethod="other")
    assert "UUID must be" in await leader.error("token/x")
    for name in "", "people":
        assert (await leader.put(path, Local=True, AuthMethod=name))["AuthMethod"] == "people"


async def test_clone_takes_only_its_description_from_the_request(leader):
    path = path_of(await leader.put("token", Description="old")) + "/clone"
    clone = await leader.put(path, Description="new", Policies=[{"Name": "global-management"}])
    assert (clone["Description"], "Policies" in clone) == ("new", False)
    assert (await leader.call("PUT", path)).json["Description"] == "old"
    assert "not supported" in await leader.error(path, Name="a")


async def test_anonymous_token_and_the_requests_own_token_cannot_be_deleted(leader):
    for accessor, error in (
        (ANONYMOUS, "anonymous token"),
        (ROOT_ACCESSOR.upper(), "the request's authorization token"),
        ("x", "invalid UUID"),
        ("", "Missing token ID"),
    ):
        assert error in (await leader.call("DELETE", f"token/{accessor}")).text
    assert len(await leader.get("tokens")) == 2


async def test_deletion_ignores_the_case_of_the_accessor_id(leader):
    secret = (await leader.put("token", AccessorID=READER))["SecretID"]
    await leader.call("DELETE", f"token/{READER.upper()}")
    assert (await leader.call("GET", "token/self", token=secret)).status == 403


async def test_each_filter_lists_only_the_matching_tokens(leader):
    policy, role = await leader.put("policy", Name="p"), await leader.put("role", Name="r")
    await leader.put("auth-method", **METHOD)
    await leader.bind("node", "a")
    services = [{"ServiceName": "db"}, {"ServiceName": "web"}]
    expected = {
        f"policy={policy['ID'].upper()}": await leader.put("token", Policies=[{"Name": "p"}]),
        f"role={role['ID'].upper()}": await leader.put("token", Roles=[{"Name": "r"}]),
        "servicename=WEB": await leader.put("token", ServiceIdentities=services),
        "authmethod=people": (await leader.login()).json,
    }
    for query, token in expected.items():
        del token["SecretID"]
        assert await leader.get(f"tokens?{query}") == [token]


@pytest.mark.parametrize("is_local", [True, False])
async def test_secondary_datacenter_changes_only_local_tokens_itself(leader, is_local):
    path = path_of(await leader.put("token", Local=is_local))
    leader.become_secondary()
    for request in ("PUT", "token"), ("PUT", path), ("PUT", f"{path}/clone"), ("DELETE", path):
        answer = await leader.call(*request, {"Local": is_local})
        assert (answer.status, answer.text == FROM_PRIMARY) == (200, not is_local), request


async def test_token_that_is_not_replicated_yet_is_deleted_in_the_primary_datacenter(leader):
    leader.become_secondary()
    assert (await leader.call("DELETE", f"token/{SOME_ID}")).text == FROM_PRIMARY


async def test_local_token_cannot_become_global_in_a_secondary_datacenter(leader):
    leader.become_secondary()
    assert "cannot toggle" in await leader.error(path_of(await leader.put("token", Local=True)))


async def test_bootstrap_secret_must_be_an_unused_uuid(leader):
    for secret, error in (
        (ROOT, "already in use"),
        (ROOT_ACCESSOR, "already in use"),
        (36 * "a", "not a valid UUID"),
        (SOME_ID.replace("1", "x"), "not a valid UUID"),
        ("00000000-0000-0000-0000-0000ffffffff", "reserved"),
    ):
        assert error in await leader.error("bootstrap", BootstrapSecret=secret)


async def test_only_one_of_two_concurrent_bootstraps_returns_a_token(leader):
    store, write = leader.agent.store, leader.agent.store.write

    async def write_after_another_bootstrap(command):
        store.write = write
        await leader.put("bootstrap")
        return await write(command)

    store.write = write_after_another_bootstrap
    answer = await leader.call("PUT", "bootstrap")
    assert (answer.status, "a concurrent request" in answer.text) == (403, True)


async def test_token_with_a_misspelled_or_unsupported_field_is_not_created(leader):
    assert "unknown field" in await leader.error("token", TTL="1h")
    for field in "Name", "Namespace", "Partition":
        assert "not supported" in await leader.error("token", **{field: "a"})


async def test_unfiltered_list_includes_the_tokens_of_logins(leader):
    await leader.put("auth-method", **METHOD)
    await leader.bind("service", "web")
    accessor = (await leader.login()).json["AccessorID"]
    assert accessor in [one["AccessorID"] for one in await leader.get("tokens")]


async def test_expiration_time_has_the_same_bounds_as_a_ttl(leader):
    for ttl_s, error in (-1, "before CreateTime"), (59, "less than"), (4 * 10**9, "more than"):
        time = datetime.fromtimestamp(leader.now_utc + ttl_s, UTC).isoformat()
        assert error in await leader.error("token", ExpirationTime=time)
