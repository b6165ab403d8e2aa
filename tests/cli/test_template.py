import sys
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from tests.cli.conftest import Run


@pytest.mark.parametrize(
    ("tool", "command"),
    [
        ("pip", "'/my env/python' -m pip install Jinja2"),
        ("pipx", "pipx inject svcmesh Jinja2"),
        ("uv", "uv pip install --python '/my env/python' Jinja2"),
    ],
)
def test_missing_jinja_gets_an_install_command_for_this_environment(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tool: str, command: str
) -> None:
    prefix = tmp_path / "svcmesh"
    prefix.mkdir()
    if tool == "pipx":
        (prefix / "pipx_metadata.json").touch()
    monkeypatch.setattr("cli.commands.template.find_spec", lambda _: tool == "pip" or None)
    monkeypatch.setattr(sys, "prefix", str(prefix))
    monkeypatch.setattr(sys, "executable", "/my env/python")
    monkeypatch.setitem(sys.modules, "jinja2", None)
    result = run("template", "-template=a:b")
    assert (result.status, result.err) == (1, f"Templates require Jinja2: {command}\n")


@pytest.mark.parametrize(("text", "expected"), [("2s", (2, 2)), ("2s:1m", (2, 60))])
def test_wait_takes_a_duration_or_a_range(run: Run, monkeypatch, text, expected) -> None:
    runner = Mock(return_value=Mock(run_once=AsyncMock()))
    monkeypatch.setattr("svcmesh.integrations.templates.runner.TemplateRunner", runner)
    assert run("template", "-template=a:b", "-once", f"-wait={text}").status == 0
    assert (runner.call_args.kwargs["wait_s"], runner.call_args.kwargs["wait_s_max"]) == expected


@pytest.mark.parametrize("text", ["2s:1s", "2s:", "1s:2s:3s"])
def test_invalid_wait_is_rejected(run: Run, text: str) -> None:
    result = run("template", "-template=a:b", f"-wait={text}")
    assert result.status != 0
    assert "-wait" in result.err.splitlines()[0]
