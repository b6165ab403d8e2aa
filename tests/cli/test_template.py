import sys
from pathlib import Path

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
