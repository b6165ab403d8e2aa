"""`svcmesh version` under the name that deployment tools give the program."""

import json
import sys

import pytest

from svcmesh import __version__
from tests.cli.conftest import Run


def test_consul_version_comes_first_under_the_name_consul(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "argv", ["/usr/local/bin/consul"])
    assert run("--version").out.splitlines()[:2] == [
        f"Consul v1.17.0+svcmesh.{__version__}",
        f"svcmesh v{__version__}",
    ]


@pytest.mark.parametrize(("name", "prefix"), [("consul", "1.17.0+svcmesh."), ("svcmesh", "")])
def test_json_has_the_version_for_the_name_of_the_program(
    run: Run, monkeypatch: pytest.MonkeyPatch, name: str, prefix: str
) -> None:
    monkeypatch.setattr(sys, "argv", [name])
    assert json.loads(run("version", "-format=json").out)["Version"] == prefix + __version__
