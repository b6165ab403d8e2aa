"""How the flags of `acl token update` and `acl role update` change the stored lists."""

import pytest

from tests.cli.conftest import Run, StubApi

ID = "aaaaaaaa-2222-4333-8444-555555555555"
STORED = {
    "ID": ID, "Name": "r", "AccessorID": ID, "Description": "", "Local": False, "CreateIndex": 1,
    "Policies": [{"ID": "1", "Name": "p"}],
    "ServiceIdentities": [{"ServiceName": "web"}, {"ServiceName": "db", "Datacenters": ["dc1"]}],
}  # fmt: skip


@pytest.fixture(autouse=True)
def stored(api: StubApi) -> None:
    api.otherwise = (200, STORED, 0)


@pytest.mark.parametrize(
    ("kind", "flag"), [("token", "-append-service-identity"), ("role", "-service-identity")]
)
def test_identity_for_one_datacenter_replaces_only_the_one_for_all(
    run: Run, api: StubApi, kind: str, flag: str
) -> None:
    run("acl", kind, "update", f"-id={ID}", f"{flag}=web:dc2", f"{flag}=db:dc2", "-format=json")
    sent = api.requests[-1].body["ServiceIdentities"]
    assert sorted((one["ServiceName"], *one.get("Datacenters", ())) for one in sent) == [
        ("db", "dc1"), ("db", "dc2"), ("web", "dc2"),
    ]  # fmt: skip


def test_identity_with_two_colons_is_rejected(run: Run, api: StubApi) -> None:
    assert run("acl", "token", "create", "-service-identity=web:dc1:dc2").status == 1
    assert api.requests == []


@pytest.mark.parametrize(("flag", "warns"), [("-id", True), ("-accessor-id", False)])
def test_update_warns_of_each_list_that_it_clears(run: Run, flag: str, warns: bool) -> None:
    err = run("acl", "token", "update", f"{flag}={ID}", "-description=d", "-format=json").err
    assert ("removes the token's policies" in err, "roles" in err) == (warns, False)


def test_name_of_a_built_in_policy_is_accepted_as_its_id(run: Run, api: StubApi) -> None:
    run("acl", "token", "create", "-policy-id=global-management", "-format=json")
    assert api.requests[-1].body["Policies"] == [{"ID": "00000000-0000-0000-0000-000000000001"}]


def test_list_cannot_be_both_replaced_and_appended_to(run: Run, api: StubApi) -> None:
    flags = f"-accessor-id={ID}", "-policy-name=a", "-append-policy-name=b"
    assert run("acl", "token", "update", *flags).err.startswith("Cannot combine")
    assert [request.method for request in api.requests] == ["GET"]


@pytest.mark.parametrize(
    ("kind", "flag", "field", "is_cleared"),
    [
        ("auth-method", "-config", "Config", False),
        ("auth-method", "-max-token-ttl", "MaxTokenTTL", False),
        ("auth-method", "-token-locality", "TokenLocality", False),
        ("binding-rule", "-bind-name", "BindName", False),
        ("binding-rule", "-bind-type", "BindType", False),
        ("auth-method", "-description", "Description", True),
        ("auth-method", "-display-name", "DisplayName", True),
        ("binding-rule", "-selector", "Selector", True),
        ("policy", "-rules", "Rules", True),
    ],
)
def test_empty_flag_clears_only_free_text(
    run: Run, api: StubApi, kind: str, flag: str, field: str, is_cleared: bool
) -> None:
    stored = {"Key": "value"} if field == "Config" else "stored"
    api.otherwise = (200, STORED | {"Type": "jwt", "AuthMethod": "m", field: stored}, 0)
    selector = "-name=r" if kind == "auth-method" else f"-id={ID}"
    assert run("acl", kind, "update", selector, f"{flag}=", "-format=json").status == 0
    assert api.requests[-1].body[field] == ("" if is_cleared else stored)
