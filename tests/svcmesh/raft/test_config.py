"""Raft timeouts that would break a guarantee are rejected."""

import pytest

from svcmesh.errors import ConfigError
from svcmesh.raft.config import RaftConfig


@pytest.mark.parametrize(
    ("name", "value"), [("lease_s", 1.0), ("lease_s", 1.5), ("lease_s", 0), ("heartbeat_s", 0.34)]
)
def test_unsafe_timeout_is_rejected(name: str, value: float) -> None:
    with pytest.raises(ConfigError, match=f"{name}: must be"):
        RaftConfig(election_timeout_s=1.0, **{name: value})


def test_heartbeat_interval_may_be_exactly_a_third_of_the_election_timeout() -> None:
    assert RaftConfig(election_timeout_s=3.0, heartbeat_s=1.0).heartbeat_s == 1.0
