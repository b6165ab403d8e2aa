"""Commands say when ACLs hide or deny something, and print valid JSON for an empty result."""

import json

import pytest

from tests.cli.conftest import Run, StubApi

DENIED = "Permission denied: anonymous token lacks permission 'key:read'"


@pytest.mark.parametrize(
    "line",
    [
        "members", "session list", "session info 1", "maint -node=n1", "intention list",
        "config list -kind=service-defaults", "watch -type=nodes", "rtt n1 n2", "routing list",
    ],
)  # fmt: skip
@pytest.mark.parametrize("policy", ["allow", "deny"])
def test_empty_result_without_a_token_names_acls_only_if_they_deny_by_default(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, line: str, policy: str
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)  # `watch` installs handlers.
    api.answer("/v1/agent/self", {})
    api.otherwise, api.headers = (200, [], 1), {"X-Consul-Default-ACL-Policy": policy}
    assert ("ACLs may have hidden results" in run(*line.split()).err) == (policy == "deny")


@pytest.mark.parametrize("is_partial", [False, True])
def test_migration_status_draws_no_conclusion_from_hidden_members(
    run: Run, api: StubApi, is_partial: bool
) -> None:
    member = {"Name": "n1", "Addr": "127.0.0.1", "Port": 1, "Status": 1, "Tags": {"svcmesh": "1"}}
    api.answer("/v1/agent/members", [member] if is_partial else [])
    if is_partial:
        api.headers["X-Consul-Results-Filtered-By-ACLs"] = "true"
    result = run("migrate", "status")
    assert (result.status, result.out) == (1, "")
    assert "node:read" in result.err


@pytest.mark.parametrize(
    ("flags", "body", "is_advised"),
    [((), DENIED, True), (("-token=t",), DENIED, False), ((), "Access is restricted", False)],
)
def test_denial_says_how_to_pass_a_token_only_if_one_is_missing(
    run: Run, api: StubApi, flags: tuple[str, ...], body: str, is_advised: bool
) -> None:
    api.answer("/v1/kv/a", body, status=403)
    assert ("CONSUL_HTTP_TOKEN" in run("kv", "get", *flags, "a").err) == is_advised


@pytest.mark.parametrize(
    ("line", "empty", "status"),
    [("catalog nodes", [], 0), ("catalog services", {}, 0), ("members", [], 2)],
)
def test_empty_result_is_valid_json(
    run: Run, api: StubApi, line: str, empty: object, status: int
) -> None:
    api.otherwise = (200, empty, 1)
    result = run(*line.split(), "-format=json")
    assert (result.status, json.loads(result.out)) == (status, empty)


def test_watch_does_not_repeat_its_warning_for_each_result(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setenv("SHELL", "/bin/sh")
    api.answer("/v1/agent/self", {})
    api.headers["X-Consul-Results-Filtered-By-ACLs"] = "true"
    for index in 1, 2, 3:
        api.then("/v1/catalog/nodes", [{"Node": f"n{index}"}], index=index)
    assert run("watch", "-type=nodes", "test $CONSUL_INDEX != 3").err.count("ACLs hid") == 1


@pytest.mark.parametrize(
    ("flags", "path", "count"),
    [("-type=nodes", "/v1/catalog/nodes", 1), ("-type=key -key=a", "/v1/kv/a", 0)],
)
def test_watch_without_a_token_warns_when_a_list_becomes_empty(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, flags: str, path: str, count: int
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setenv("SHELL", "/bin/sh")
    api.answer("/v1/agent/self", {})
    api.headers["X-Consul-Default-ACL-Policy"] = "deny"
    api.then(path, [{"Node": "n1", "Key": "a"}], index=1)
    api.then(path, [], index=2, status=404 if "key" in flags else 200)
    result = run("watch", *flags.split(), "test $CONSUL_INDEX != 2")
    assert result.err.count("ACLs may have hidden") == count
