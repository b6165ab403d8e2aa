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
