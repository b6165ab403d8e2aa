"""Tests for shell completion."""

from pathlib import Path

import pytest

from cli.completion import _SERVICE_LISTS
from cli.reference import walk
from cli.root import ROOT
from tests.cli.conftest import Run, StubApi


def completed(
    run: Run, monkeypatch: pytest.MonkeyPatch, line: str, point: int | None = None
) -> list[str]:
    monkeypatch.setenv("COMP_LINE", line)
    monkeypatch.setenv("COMP_POINT", str(len(line) if point is None else point))
    result = run()
    assert (result.status, result.err) == (0, "")
    return result.out.splitlines()


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("svcmesh wat", ["watch"]),
        ("svcmesh catalog ", ["datacenters", "import", "nodes", "services"]),
        ("svcmesh catalog n", ["nodes"]),
        ("svcmesh members -st", ["-status"]),
        ("svcmesh members --det", ["--detailed"]),
        ("svcmesh catalog nodes -near=x -serv", ["-service"]),
        ("svcmesh services register ", []),
        ("svcmesh bogus x", []),
        ("svcmesh members -bogus", []),
    ],
)
def test_commands_and_flags_are_completed(
    run: Run, monkeypatch: pytest.MonkeyPatch, line: str, words: list[str]
) -> None:
    assert completed(run, monkeypatch, line) == words


def test_every_command_is_offered_at_the_start(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    found = completed(run, monkeypatch, "svcmesh ")
    assert {"agent", "members", "watch", "why"} <= set(found)
    assert found == sorted(found)


def test_hidden_flags_are_not_offered(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    offered = completed(run, monkeypatch, "svcmesh agent -")
    monkeypatch.delenv("COMP_LINE")
    shown = run("agent", "-help").out
    assert "-retry-join" in offered
    assert all(f"  {name}" in shown for name in offered)


def test_text_after_the_cursor_is_ignored(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    assert completed(run, monkeypatch, "svcmesh wa -type=nodes", point=10) == ["watch"]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("svcmesh why ", ["db", "web"]),
        ("svcmesh why -service w", ["web"]),
        ("svcmesh why -format ", []),
        ("svcmesh intention create web d", ["db"]),
        ("svcmesh catalog nodes -service w", ["web"]),
        ("svcmesh maint -enable -service=w", ["web-1"]),
        ("svcmesh maint -enable ", []),
        ("svcmesh why -http-addr=127.0.0.1:1 ", []),
        ("svcmesh why -http-addr 127.0.0.1:1 ", []),
        ("svcmesh why -token-file=/dev/null w", ["web"]),
    ],
)
def test_service_names_are_completed_if_the_shell_cannot_misread_them(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, line: str, words: list[str]
) -> None:
    api.answer("/v1/catalog/services", {"web": [], "db": [], "w;id": [], "w\nx": [], "-x": []})
    api.answer("/v1/agent/services", {"web-1": {"ID": "web-1", "Service": "web"}})
    assert completed(run, monkeypatch, line) == words


def test_service_lists_name_existing_commands_and_flags() -> None:
    commands = dict(walk(ROOT, "svcmesh"))
    for key in _SERVICE_LISTS:
        path, _, name = key.partition(" -")
        command = commands[f"svcmesh {path}"]
        assert (
            (name,) in [flag.names for flag in command.flags] if name else command.arguments.usage
        )


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def test_install_adds_one_line_and_uninstall_removes_it(run: Run, home: Path) -> None:
    (home / ".bashrc").write_text("alias x=y\n")
    (home / ".zshrc").write_text("")
    for _ in range(2):
        assert run("-autocomplete-install").status == 0
    lines = (home / ".bashrc").read_text().splitlines()
    assert lines[0] == "alias x=y"
    assert len(lines) == 2
    # Without `-o default`, bash would not complete file names. See `complete` in bash(1).
    assert lines[1].startswith("complete -o default -C ")
    assert "bashcompinit" in (home / ".zshrc").read_text()
    assert run("-autocomplete-uninstall").status == 0
    assert (home / ".bashrc").read_text() == "alias x=y\n"


def test_install_fails_without_a_shell_rc_file(run: Run, home: Path) -> None:
    result = run("-autocomplete-install")
    assert result.status == 1
    assert result.err.startswith("Error installing autocomplete: no .bashrc or .zshrc in ")


def test_install_names_the_changed_file_and_its_help_changes_none(run: Run, home: Path) -> None:
    (home / ".bashrc").write_text("")
    assert "adds one line to ~/.bashrc" in run("-autocomplete-install", "-help").out
    assert run("-autocomplete-uninstall").out == ""
    assert (home / ".bashrc").read_text() == ""
    assert str(home / ".bashrc") in run("-autocomplete-install").out
