"""The backoff for probes of slow members."""

import pytest

from gossip.swim.extensions.slow_members import RECOVERY_INTERVALS, SlowMembers
from tests.gossip.machines import name


@pytest.mark.parametrize(
    ("after_s", "is_spared"), [(RECOVERY_INTERVALS - 0.5, True), (RECOVERY_INTERVALS, False)]
)
def test_backoff_of_a_member_depends_only_on_its_own_recent_delays(after_s, is_spared):
    slow = SlowMembers(1.0)
    slow.record(name(1), now=0)
    slow.record(name(2), now=after_s)
    slow.record(name(1), now=after_s)
    spared = [slow.is_spared(name(number), now=after_s) for number in (1, 2, 3)]
    assert spared == [is_spared, False, False]
