"""The pytest plugin. Enable it with `pytest_plugins = ["svcmesh.testing.fixtures"]`."""

import os
from collections.abc import Iterator

import pytest

from svcmesh.net.api_connection import PREFIXES
from svcmesh.testing.agent import DevAgent, dev_agent
from svcmesh.testing.stray_requests import warn_of_stray_requests

_CONNECTION_VARIABLES = tuple(
    prefix + name for prefix in PREFIXES for name in ("HTTP_", "CACERT", "CAPATH", "CLIENT_")
)


@pytest.fixture
def svcmesh_config() -> str:
    """Further settings in HCL for `svcmesh_agent`. Override this fixture to provide them."""
    return ""


@pytest.fixture
def svcmesh_agent(svcmesh_config: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[DevAgent]:
    """A new, empty agent. `Client()` and child processes use it, through the environment.

    An earlier `Client()` keeps its address. If it reaches your own agent, the fixture warns.
    """
    with dev_agent(svcmesh_config) as agent, warn_of_stray_requests():
        for name in [name for name in os.environ if name.startswith(_CONNECTION_VARIABLES)]:
            monkeypatch.delenv(name)
        for name, value in agent.env.items():
            monkeypatch.setenv(name, value)
        yield agent
        # pytest shows this output only if the test failed.
        print(agent.log())  # noqa: T201
