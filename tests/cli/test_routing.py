"""The warnings of `svcmesh routing`."""

import pytest

from svcmesh.routing.definition import parse_policy, policy_json
from tests.cli.conftest import Run, StubApi


def serve_policy(api: StubApi, *targets: str, **status: object) -> None:
    policy = parse_policy("web", {"Targets": [{"Name": name} for name in targets]})
    api.answer("/v1/routing/web", policy_json(policy) | {"Step": "targets", "Stages": []} | status)
    api.answer("/v1/catalog/service/web", [{"Node": "n1"}])


@pytest.mark.parametrize("command", ["set", "read"])
def test_warnings_of_the_agent_are_printed(run: Run, api: StubApi, command: str) -> None:
    serve_policy(api, "canary.web", "web", Warnings=["no IPv6"])
    result = run("routing", command, "web")
    assert (result.status, result.err) == (0, "Warning: no IPv6\n")


@pytest.mark.parametrize(
    ("targets", "ttl_s", "warns"),
    [(["canary.web", "web"], 5, True), (["canary.web", "web"], 0, False), (["web"], 5, False)],
)
def test_set_warns_about_a_split_of_a_service_with_a_ttl(
    run: Run, api: StubApi, targets: list[str], ttl_s: int, warns: bool
) -> None:
    serve_policy(api, *targets, DNSTTL=ttl_s)
    assert ("web has a DNS TTL of 5 s" in run("routing", "set", "web").err) is warns


@pytest.mark.parametrize("command", ["set", "delete"])
def test_change_that_no_server_has_confirmed_gets_a_warning(
    run: Run, api: StubApi, command: str
) -> None:
    serve_policy(api, "web")
    if command == "delete":
        api.answer("/v1/routing/web", "")
    assert run("routing", command, "web").err == ""
    api.headers["X-Svcmesh-Unconfirmed"] = "true"
    result = run("routing", command, "web")
    assert (result.status, "no server has confirmed this change" in result.err) == (0, True)
