"""Fixtures for the state machine tests."""

import pytest

from tests.svcmesh.store.state.logs import Log


@pytest.fixture
def log() -> Log:
    return Log()
