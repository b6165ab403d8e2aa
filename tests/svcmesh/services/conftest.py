import pytest

from tests.svcmesh.services.host import Host


@pytest.fixture
def host(monkeypatch):
    return Host(monkeypatch)
