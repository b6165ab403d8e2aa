"""Tests for what commands say when no agent is running."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from cli.reference import walk
from cli.root import ROOT
from tests.cli.conftest import Run, StubApi

ADDRESS = "127.0.0.1:1"
NO_AGENT = f"No agent is listening at {ADDRESS}. Is the agent running?"
LINES = {
    **{
        f"acl {kind} {action}": "-id=a"
        for kind in ("policy", "role", "token")
        for action in ("clone", "delete", "read", "update")
    },
    **{f"intention {action}": "web api" for action in ("check", "create", "try")},
    "acl binding-rule create": "-bind-name=web",
    "acl check": "key:read:a",
    "acl role create": "-policy-name=a",
    "acl set-agent-token": "agent secret",
    "acl templated-policy preview": "-name=builtin/dns",
    "acl token create": "-policy-name=a",
    "config delete": "-kind=service-defaults -name=web",
    "connect ca set-config": "-distrust-old",
    "event": "-name=deploy",
    "join": "10.0.0.1 10.0.0.2",
    "join-token revoke": "12345678",
    "keyring": "-list",
    "kv import": '[{"key":"a"}]',
    "lock": "jobs true",
    "operator raft remove-peer": "-id=a",
    "services deregister": "-id=web",
    "services register": "-name=web",
    "template": "-once -template=file:out",
    "watch": "-type=nodes",
}
"""The flags and arguments that a command needs before it contacts the agent."""
NOT_TESTED = {"migrate check", "migrate host", "snapshot agent"}
"""The first two inspect this host's Consul agent, and the last runs until it is stopped."""
COMMANDS = {
    name: command
    for path, command in walk(ROOT, "")
    if (name := path.strip()) not in NOT_TESTED
    and any(flag.names == ("http-addr",) for flag in command.flags)
}


@pytest.mark.parametrize("name", COMMANDS)
def test_command_says_once_that_no_agent_is_running(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("file").write_text('{"Kind": "service-defaults", "Name": "{{ key(\'a\') }}"}')
    command = COMMANDS[name]
    required = [f"-{flag.names[0]}=file" for flag in command.flags if flag.required]
    line = LINES.get(name, "file" if command.arguments.usage else "")
    result = run(*name.split(), f"-http-addr={ADDRESS}", *required, *line.split())
    assert result.status != 0
    assert result.err.count(NO_AGENT) == 1, result.err


def test_snapshot_agent_warns_and_keeps_waiting(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting = AsyncMock()
    monkeypatch.setattr("cli.commands.snapshot.agent._run", waiting)
    result = run("snapshot", "agent", f"-http-addr={ADDRESS}", f"-local-path={tmp_path}")
    assert NO_AGENT in result.err
    waiting.assert_awaited_once()


def test_missing_unix_socket_means_that_no_agent_is_running(run: Run) -> None:
    result = run("members", "-http-addr=unix:///none.sock")
    assert "No agent is listening at /none.sock." in result.err


def test_connection_refused_to_the_agent_itself_gets_no_advice(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/join/a", "dial tcp a:8301: connect: connection refused", status=500)
    result = run("join", "a")
    assert "connection refused" in result.err
    assert "No agent" not in result.err


def test_refusal_by_another_host_names_client_addr(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.client.Connection.open", Mock(side_effect=ConnectionRefusedError))
    error = run("members", "-http-addr=192.0.2.1:8500").err
    assert "client_addr" in error
    assert "agent -dev" not in error
