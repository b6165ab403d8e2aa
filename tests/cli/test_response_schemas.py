"""Tests for responses that are not from an agent, such as a proxy's error page."""

import json
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.groups import LazyGroup
from cli.root import ROOT
from tests.cli.conftest import Run, StubApi

OFFLINE_COMMANDS = {
    "acl translate-rules", "agent", "keygen", "simulate", "snapshot inspect", "tls ca create",
    "tls cert create", "consul-link", "validate", "version",
}  # fmt: skip
"""Commands that do not query an agent."""

EXEMPT_COMMANDS = {
    "init": "it sets up the host, and talks only to agents that it starts",
    "migrate host": "it waits for a svcmesh agent first",
    "migrate check": "without an agent it reads Consul's files",
    "template": "it has a test of its own",
    "snapshot agent": "it retries indefinitely, because it starts at boot",
}

QUERYING_COMMANDS = (
    "acl auth-method create -name=m -type=jwt", "acl auth-method delete -name=m",
    "acl auth-method list", "acl auth-method read -name=m", "acl auth-method update -name=m",
    "acl binding-rule create -method=m -bind-name=b", "acl binding-rule delete -id=1",
    "acl binding-rule list", "acl binding-rule read -id=1", "acl binding-rule update -id=1",
    "acl bootstrap", "acl check key:read:a", "acl denied", "acl policy create -name=p",
    "acl policy delete -name=p", "acl policy list", "acl policy read -name=p",
    "acl policy update -name=p", "acl role create -name=r -policy-name=p",
    "acl role delete -name=r", "acl role list", "acl role read -name=r", "acl role update -name=r",
    "acl set-agent-token agent x", "acl token clone -id=1", "acl token create -policy-name=p",
    "acl templated-policy list", "acl templated-policy preview -name=t",
    "acl templated-policy read -name=t",
    "acl token delete -id=1", "acl token list", "acl token read -self", "acl token update -id=1",
    "acl token usage",
    "catalog datacenters", "catalog nodes", "catalog services", "catalog services -node=n",
    "catalog import {file}",
    "catalog services -global", "changes", "config delete -kind=k -name=n", "config list -kind=k",
    "config read -kind=k -name=n", "config write {file}", "connect ca get-config",
    "connect ca set-config -config-file={file}", "connect cert -service=web -dir={folder}",
    "connect envoy -sidecar-for=web", "consistency", "debug -output={folder}/x", "doctor",
    "event -name=e", "find web", "force-leave n1", "info", "intention check a b",
    "intention create a b", "intention create -replace a b", "intention delete a b",
    "intention get a b", "intention list", "intention match web", "intention seen",
    "intention try a b", "join 127.0.0.1", "keyring -list", "keyring -use=x", "kv delete a",
    "join-token create -role=client", "join-token list", "join-token revoke 7c1f09ab",
    "kv export", "kv get a", "kv get -keys a", "kv get -detailed a", "kv import {rows}",
    "kv put a b", "leave", "lock a true",
    "login -method=m -bearer-token-file={file} -token-sink-file={folder}/x", "logout", "lookups",
    "maint",
    "maint -enable", "maint -node=n", "members", "migrate status", "migrate store", "monitor",
    "migrate store -back -force", "operator autopilot get-config",
    "operator autopilot set-config -cleanup-dead-servers=true", "operator autopilot state",
    "operator raft list-peers", "operator raft recover", "operator raft remove-peer -id=1",
    "operator raft transfer-leader", "reload", "resolve web", "rtt n1", "rtt n1 n2",
    "routing delete web", "routing list", "routing read web", "routing set web",
    "services deregister -id=web", "services register -name=web", "session create",
    "session destroy 1", "session info 1", "session list", "session renew 1",
    "snapshot restore {file}", "snapshot save {folder}/x",
    "operator usage instances", "peering list", "services exported-services",
    "watch -type=nodes", "why web", "why -node n1", "why -from=a b",
)  # fmt: skip

FAILS_WITH_2 = ("find web", "intention check a b")
"""Commands that exit with 1 for a negative result, and with 2 for an error."""

UNEXPECTED_BODIES = (
    {},
    [],
    [{}],
    [1],
    ["a"],
    {"a": {}},
    {"a": []},
    "text",
    3,
    True,
    None,
    [None],
    "",
)


def commands(group: LazyGroup = ROOT, path: tuple[str, ...] = ()) -> Iterator[str]:
    for name in group.entries:
        command = group.get_command(None, name)
        if isinstance(command, LazyGroup):
            yield from commands(command, (*path, name))
        else:
            yield " ".join((*path, name))


def test_every_command_is_covered() -> None:
    tried = {
        name
        for name in commands()
        if any(f"{one} ".startswith(f"{name} ") for one in QUERYING_COMMANDS)
    }
    assert tried | OFFLINE_COMMANDS | EXEMPT_COMMANDS.keys() == {*commands()}


@pytest.fixture
def args(line: str, tmp_path: Path) -> list[str]:
    (tmp_path / "file").write_text('{"Kind": "k", "Name": "n"}')
    rows = json.dumps([{"key": "a", "flags": 0, "value": ""}])
    places = {"file": tmp_path / "file", "folder": tmp_path, "rows": shlex.quote(rows)}
    return shlex.split(line.format(**places))


@pytest.mark.parametrize("line", QUERYING_COMMANDS)
def test_response_that_is_not_from_an_agent_is_reported(
    run: Run, api: StubApi, line: str, args: list[str]
) -> None:
    api.otherwise = (200, {"error": "not found"}, 0)
    result = run(*args)
    assert result.status == (2 if line in FAILS_WITH_2 else 1)
    assert 'response is not from an agent: {"error": "not found"}' in result.err


@pytest.mark.slow
@pytest.mark.parametrize("line", QUERYING_COMMANDS)
def test_unexpected_json_crashes_no_command(run: Run, api: StubApi, args: list[str]) -> None:
    for value in UNEXPECTED_BODIES:
        api.otherwise = (200, json.dumps(value), 0)
        # Some of these, such as an empty list, are valid.
        assert isinstance(run(*args).status, int)


def test_template_writes_no_file_from_an_unexpected_response(
    run: Run, api: StubApi, tmp_path: Path
) -> None:
    template = tmp_path / "in"
    template.write_text("{{ service('web') | length }} {{ key('a') }} {{ services() | length }}")
    for value in ({"error": "not found"}, *UNEXPECTED_BODIES):
        api.otherwise = (200, json.dumps(value), 0)
        assert run("template", "-once", f"-template={template}:{tmp_path}/out").status == 1
        assert not (tmp_path / "out").exists()
