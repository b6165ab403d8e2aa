"""Auth methods, and the JWTs to log in with."""

from tests.svcmesh.api.secured import METHOD, Caller


async def add_auth_method(call: Caller) -> None:
    assert (await call("PUT", "auth-method", METHOD)).status == 200
    await call("PUT", "role", {"Name": "team-ops"})
    for selector, kind, name in (
        ('value.team == "ops"', "role", "team-${value.team}"),
        ("svc in list.groups", "service", "${value.user}"),
        ("host in list.groups", "node", "${value.user}"),
        ('value.team == "" and list.groups is empty', "service", "guest"),
        ("team in value and groups in list", "service", "member"),
    ):
        rule = {"AuthMethod": "people", "Selector": selector, "BindType": kind, "BindName": name}
        assert (await call("PUT", "binding-rule", rule)).status == 200
