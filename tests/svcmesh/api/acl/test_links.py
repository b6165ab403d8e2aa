"""The policies, roles, identities and templated policies of a token or role."""

import pytest

from tests.svcmesh.api.secured import SOME_ID

WEB = {"ServiceName": "web"}
NODE = {"NodeName": "n1", "Datacenter": "dc1"}
DNS = {"TemplateName": "builtin/dns"}


@pytest.mark.parametrize("holder", ["token", "role"])
async def test_invalid_link_is_rejected(leader, holder):
    name = {"Name": "r"} if holder == "role" else {}
    for field, link, error in (
        ("Policies", {"Name": "global-management", "Typo": 1}, "unknown field"),
        ("Policies", {"Name": "global-management", "ID": SOME_ID}, "No such ACL policy with ID"),
        ("ServiceIdentities", WEB | {"Datacenter": "dc1"}, "unknown field"),
        ("ServiceIdentities", {"ServiceName": 'a" {'}, "invalid name"),
        ("NodeIdentities", NODE | {"Typo": 1}, "unknown field"),
        ("NodeIdentities", NODE | {"NodeName": ""}, "missing the node name"),
        ("NodeIdentities", NODE | {"NodeName": "*"}, "invalid name"),
        ("TemplatedPolicies", {}, "missing the TemplateName"),
        ("TemplatedPolicies", DNS | {"Datacenter": "dc1"}, "unknown field"),
        ("TemplatedPolicies", DNS | {"TemplateVariables": {"Typo": "a"}}, "unknown field"),
        ("TemplatedPolicies", DNS | {"TemplateID": SOME_ID}, "does not have the TemplateID"),
    ):
        assert error in await leader.error(holder, **name, **{field: [link]})


async def test_role_cannot_link_to_roles(leader):
    await leader.put("role", Name="a")
    assert "unknown field" in await leader.error("role", Name="b", Roles=[{"Name": "a"}])


async def test_null_and_duplicate_identities_are_dropped(leader):
    links = {"ServiceIdentities": WEB, "NodeIdentities": NODE, "TemplatedPolicies": DNS}
    token = await leader.put("token", **{field: [None, one, one] for field, one in links.items()})
    assert [len(token[field]) for field in links] == [1, 1, 1]


@pytest.mark.parametrize(
    ("field", "link"), [("ServiceIdentities", WEB), ("TemplatedPolicies", DNS)]
)
class TestDatacenters:
    async def test_local_token_cannot_list_datacenters(self, leader, field, link):
        assert field in await leader.put("token", Local=True, **{field: [link]})
        limited = {field: [link | {"Datacenters": ["dc1"]}]}
        assert "on a local token" in await leader.error("token", Local=True, **limited)

    async def test_duplicates_apply_wherever_one_of_them_does(self, leader, field, link):
        for lists, merged in (
            ([["b"], ["a"]], ["a", "b"]),
            ([["b", "a"], ["b", "a"]], ["b", "a"]),
            ([[], ["a"]], None),
            ([["a"], []], None),
        ):
            links = [link | {"Datacenters": names} for names in lists]
            (stored,) = (await leader.put("token", **{field: links}))[field]
            assert stored.get("Datacenters") == merged
