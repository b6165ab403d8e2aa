"""Fixtures: `agent` is a fake agent, and `client` is connected to its HTTP API."""

from contextlib import AbstractAsyncContextManager

import pytest

from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent


@pytest.fixture
def agent() -> FakeAgent:
    return FakeAgent()


@pytest.fixture
def client(agent: FakeAgent) -> AbstractAsyncContextManager[Client]:
    return serving(agent)
