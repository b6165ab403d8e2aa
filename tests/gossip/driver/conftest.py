import logging

import pytest

from tests.gossip.driver.network import Network


@pytest.fixture
def network(monkeypatch, caplog):
    """Provide in-memory sockets, and fail if a task or a callback raised an exception."""
    yield Network(monkeypatch)
    assert [one for one in caplog.get_records("call") if one.levelno >= logging.ERROR] == []
