"""`svcmesh version` under the name that deployment tools give the program."""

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
