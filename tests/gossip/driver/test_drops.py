"""Warnings about dropped messages are limited in rate."""

from collections import Counter

import pytest

from gossip.driver.drops import STREAM_UNUSED, DropLog
from gossip.swim.drops import TCP_PING_ONLY


@pytest.mark.parametrize(
    ("reason", "times", "counts"),
    [
        ("bad-crc", [0, 1, 9, 10, 19], [1, 3]),
        (STREAM_UNUSED, [0, 1, 2], []),
        (TCP_PING_ONLY, [0, 1, 20], [1]),
        (TCP_PING_ONLY, [0, 1, 21], []),
    ],
)
def test_warning_sums_up_the_unusual_drops_since_the_last_one(caplog, reason, times, counts):
    log = DropLog(counters := Counter())
    for now in times:
        log.record(reason, now=now, source="peer", detail="a\nb")
    warnings = [one.args for one in caplog.records if one.levelname == "WARNING"]
    assert warnings == [(f"{reason}: {count}", "peer", r"'a\nb'") for count in counts]
    assert counters == {f"dropped.{reason}": len(times)}
