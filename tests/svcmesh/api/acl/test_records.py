"""Writes of policies, roles and binding rules."""

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.acl.records import GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Policy
from svcmesh.api.acl.records import TRIES_MAX
from tests.svcmesh.api.acl.leader import FROM_PRIMARY
from tests.svcmesh.api.fakes import member
from tests.svcmesh.api.secured import METHOD, SOME_ID

BODIES = {
    "policy": {"Name": "a", "Rules": 'acl = "read"', "Datacenters": ["dc1"]},
    "role": {"Name": "a", "ServiceIdentities": [{"ServiceName": "web"}]},
    "binding-rule": {"AuthMethod": "people", "BindType": "role", "BindName": "a"},
}


@pytest.mark.parametrize(("kind", "body"), BODIES.items(), ids=BODIES)
async def test_id_in_the_path_selects_the_record_in_any_case(leader, kind, body):
    await leader.put("auth-method", **METHOD)
    created = await leader.put(kind, **body)
    id_ = created["ID"].upper()
    path = f"{kind}/{id_}"
    assert "do not match" in await leader.error(path, **body, ID=SOME_ID)
    assert "cannot find" in await leader.error(f"{kind}/{SOME_ID}", **body)
    assert "unknown field" in await leader.error(path, **body, Typo=1)
    for id_in_body in "", id_:
        updated = await leader.put(path, **body, ID=id_in_body)
        assert updated == await leader.get(path)
        assert updated == created | body | {"ModifyIndex": leader.agent.store.state.index}
    assert "UUID must be" in (await leader.call("DELETE", f"{kind}/x")).text
    assert (await leader.call("DELETE", path)).json is True
    assert (await leader.call("GET", path)).status == 404


@pytest.mark.parametrize(("kind", "length"), [("policy", 128), ("role", 256), ("auth-method", 128)])
async def test_name_has_a_maximum_length(leader, kind, length):
    body = METHOD if kind == "auth-method" else {}
    assert await leader.put(kind, **body | {"Name": length * "a"})
    assert "invalid Name" in await leader.error(kind, **body | {"Name": (length + 1) * "a"})


@pytest.mark.parametrize(("conflicts", "status"), [(TRIES_MAX - 1, 200), (TRIES_MAX, 500)])
async def test_conflicting_write_is_retried_a_limited_number_of_times(leader, conflicts, status):
    write, results = leader.agent.store.write, conflicts * [0]

    async def conflict_first(command):
        return results.pop() if results else await write(command)

    leader.agent.store.write = conflict_first
    assert (await leader.call("PUT", "role", {"Name": "a"})).status == status
    assert len(await leader.get("roles")) == (status == 200)


@pytest.mark.parametrize("id_", [GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY])
async def test_built_in_policy_cannot_be_restricted_or_deleted(leader, id_):
    path = f"policy/{id_}"
    policy = await leader.get(path)
    assert await leader.put(path, **policy)
    assert "the Rules" in await leader.error(path, **policy | {"Rules": ""})
    assert "the Datacenters" in await leader.error(path, **policy, Datacenters=["dc2"])
    assert "not permitted" in (await leader.call("DELETE", path)).text
    renamed = await leader.call("PUT", path, policy | {"Name": "other"})
    assert (renamed.status == 200) is (id_ == GLOBAL_MANAGEMENT)


async def test_policy_with_two_values_for_one_key_is_refused(leader):
    rules = 'operator = "deny"\noperator = "write"'
    assert "'operator' has two different values" in await leader.error(
        "policy", Name="a", Rules=rules
    )


async def test_prefix_of_built_in_policies_is_reserved_in_any_case(leader):
    assert "is reserved" in await leader.error("policy", Name="BuiltIn/a")


async def test_policies_are_listed_without_their_rules(leader):
    await leader.put("policy", **BODIES["policy"])
    listed = await leader.get("policies")
    assert {one["Name"]: one["Datacenters"] for one in listed} == {
        "global-management": None,
        "a": ["dc1"],
    }
    assert not any("Rules" in one for one in listed)


async def test_roles_are_filtered_by_policy(leader):
    id_ = (await leader.put("policy", Name="p"))["ID"]
    linked = await leader.put("role", Name="a", Policies=[{"ID": id_}])
    await leader.put("role", Name="b")
    assert await leader.get(f"roles?policy={id_.upper()}") == [linked]
    assert await leader.get("role/name/a") == linked


async def test_secondary_datacenter_sends_policies_and_roles_to_the_primary(leader):
    leader.become_secondary()
    for kind in "policy", "role":
        assert (await leader.call("PUT", kind, BODIES[kind])).text == FROM_PRIMARY
        assert (await leader.call("DELETE", f"{kind}/{SOME_ID}")).text == FROM_PRIMARY
    assert (await leader.call("PUT", "bootstrap")).text == FROM_PRIMARY


@pytest.mark.parametrize("kind", [*BODIES, "token", "auth-method"])
async def test_write_with_cas_replaces_only_that_version(leader, kind):
    method = await leader.put("auth-method", **METHOD)
    first = method if kind == "auth-method" else await leader.put(kind, **BODIES.get(kind, {}))
    path = path_of(kind, first)
    field = "Hash" if "Hash" in first else "ModifyIndex"
    # Not escaped, as a shell script would send it.
    second = await leader.put(f"{path}?cas={first[field]}", **first | {"Description": "second"})
    for version in first[field], 0, "":
        refused = await leader.call("PUT", f"{path}?cas={version}", first)
        assert (refused.status, refused.text.split()[-1]) == (409, str(second[field]))
    assert await leader.get(path) == second


SERVICE = {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}]}
NODE = {"NodeIdentities": [{"NodeName": "web", "Datacenter": "dc1"}]}


def path_of(kind, record):
    return f"{kind}/{record.get('AccessorID') or record.get('ID') or record['Name']}"


@pytest.mark.parametrize(
    ("kind", "first", "second"),
    [
        ("token", SERVICE, NODE),
        ("role", {"Name": "a"} | SERVICE, {"Name": "a"} | NODE),
        (
            "policy",
            {"Name": "a", "Rules": 'acl = "read"'},
            {"Name": "a", "Description": 'acl = "read"'},
        ),
        ("policy", {"Name": "a", "Datacenters": ["x", "y"]}, {"Name": "a", "Datacenters": ["xy"]}),
    ],
)
async def test_versions_whose_fields_join_to_the_same_text_have_different_hashes(
    leader, kind, first, second
):
    created = await leader.put(kind, **first)
    path = f"{path_of(kind, created)}?cas={created['Hash']}"
    await leader.put(path, **second)
    assert (await leader.call("PUT", path, first)).status == 409


@pytest.mark.parametrize("pool", ["lan", "wan"])
async def test_hash_that_an_older_server_shows_is_accepted_while_that_server_is_a_member(
    leader, pool
):
    table = leader.agent.lan.servers if pool == "lan" else leader.agent.wan.table
    policy = await leader.put("policy", Name="a")
    path = f"policy/{policy['ID']}?cas={(inexact := Policy('', 'a').hash)}"
    table.append(member("left", MemberStatus.LEFT, role="consul", svcmesh="2.0.0"))
    assert (await leader.call("PUT", path, policy)).status == 409
    table.append(member("old", MemberStatus.FAILED, role="consul", svcmesh="2.0.0"))
    assert (await leader.put(path, **policy))["Hash"] == inexact


@pytest.mark.parametrize("kind", [*BODIES, "token", "auth-method"])
async def test_deletion_with_cas_removes_only_that_version(leader, kind):
    method = await leader.put("auth-method", **METHOD)
    first = method if kind == "auth-method" else await leader.put(kind, **BODIES.get(kind, {}))
    path, field = path_of(kind, first), "Hash" if "Hash" in first else "ModifyIndex"
    second = await leader.put(path, **first | {"Description": "second"})
    for version in first[field], 0, "":
        assert (await leader.call("DELETE", f"{path}?cas={version}")).status == 409
    assert await leader.get(path) == second
    assert (await leader.call("DELETE", f"{path}?cas={second[field]}")).json is True
    assert (await leader.call("GET", path)).status in (403, 404)
    repeated = await leader.call("DELETE", f"{path}?cas={second[field]}")
    assert repeated.status == (await leader.call("DELETE", path)).status


@pytest.mark.parametrize("has_cas", [False, True])
async def test_only_a_deletion_with_cas_needs_upgraded_servers(leader, has_cas):
    role, write, versions = await leader.put("role", Name="a"), leader.agent.store.write, []

    async def record(command):
        versions.extend(feature.version for feature in command.features())
        return await write(command)

    leader.agent.store.write = record
    await leader.call("DELETE", f"role/{role['ID']}" + has_cas * f"?cas={role['Hash']}")
    assert (versions, await leader.get("roles")) == (has_cas * [10], [])


async def test_deletion_with_cas_keeps_a_version_that_was_written_after_its_comparison(leader):
    role, write = await leader.put("role", Name="a"), leader.agent.store.write

    async def update_first(command):
        leader.agent.store.write = write
        await leader.put(f"role/{role['ID']}", Name="b")
        return await write(command)

    leader.agent.store.write = update_first
    assert (await leader.call("DELETE", f"role/{role['ID']}?cas={role['Hash']}")).status == 409
    assert [one["Name"] for one in await leader.get("roles")] == ["b"]


async def test_unescaped_plus_in_cas_matches_the_hash(leader):
    policies = [await leader.put("policy", Name=f"p{number}") for number in range(10)]
    policy = next(one for one in policies if "+" in one["Hash"])
    assert await leader.put(f"policy/{policy['ID']}?cas={policy['Hash']}", **policy)


async def test_cas_0_creates_an_auth_method_but_replaces_none(leader):
    created = await leader.put("auth-method?cas=0", **METHOD)
    assert (
        await leader.call("PUT", "auth-method?cas=0", METHOD | {"Name": "PEOPLE"})
    ).status == 409
    assert await leader.get("auth-method/people") == created


async def test_write_with_cas_does_not_revive_a_deleted_auth_method(leader):
    index = (await leader.put("auth-method", **METHOD))["ModifyIndex"]
    await leader.call("DELETE", "auth-method/people")
    assert (await leader.call("PUT", f"auth-method/people?cas={index}", METHOD)).status == 409
    assert await leader.get("auth-methods") == []


@pytest.mark.parametrize(
    ("rules", "note"),
    [
        ('key_prefix "" { policy = "read" }', None),
        ('kye_prefix "" { policy = "read" }', "Rules for kye_prefix have no effect"),
        ('{"a\\r\\nü": 1}', "Rules for a%0D%0A%C3%BC have no effect"),
        (f"{'x' * 999} = 1", f"Rules for {'x' * 64} have no effect"),
    ],
)
async def test_policy_with_an_unknown_resource_is_saved_with_a_note(leader, rules, note):
    response = await leader.call("PUT", "policy", {"Name": "a", "Rules": rules})
    assert (response.json["Rules"], response.headers.get("X-Svcmesh-Note")) == (rules, note)
