"""The lease that determines how long a session is considered valid."""

from random import Random

import pytest

from svcmesh.client import LockConfig
from svcmesh.client.lock_lease import LeaseState


def test_lease_is_shorter_than_ttl_and_measured_from_send_time() -> None:
    state = LeaseState(20.0, sent_at=100.0, rng=Random(1))
    assert 118.0 < state.reliable_until < 120.0
    assert state.renew_at == pytest.approx(100 + 20 / 3)
    state.handle_renewed(sent_at=110.0)
    assert 128.0 < state.reliable_until < 130.0


def test_failed_renewals_are_retried_without_extending_the_lease() -> None:
    state = LeaseState(20.0, sent_at=0.0, rng=Random(1))
    end = state.reliable_until
    tries = 0
    while state.renew_at < end:
        state.handle_failure(now=state.renew_at)
        tries += 1
    assert state.reliable_until == end
    assert tries >= 4


@pytest.mark.parametrize("wrong", [{"ttl_s": 9.0}, {"ttl_s": 1e6}, {"lock_delay_s": 61.0}])
def test_settings_outside_server_limits_are_rejected(wrong: dict[str, float]) -> None:
    with pytest.raises(ValueError, match="between"):
        LockConfig(**wrong)
