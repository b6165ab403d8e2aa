import pytest

from tests.svcmesh.api.acl.leader import Leader


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Leader:
    leader = Leader()
    monkeypatch.setattr("time.time_ns", lambda: leader.now_utc * 10**9)
    return leader
