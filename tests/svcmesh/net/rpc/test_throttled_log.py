"""Rate limiting of warnings that untrusted peers can trigger."""

import pytest

from svcmesh.net.rpc.throttled_log import ThrottledLog


def test_repeated_warning_is_logged_once_a_minute_with_a_count(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 100.0
    throttled = ThrottledLog(lambda: now)
    for _ in range(3):
        throttled.warn("10.0.0.1", "expired", "its certificate has expired")
    throttled.warn("10.0.0.1", "silent", "it says nothing")
    now += 60
    throttled.warn("10.0.0.1", "expired", "its certificate has expired")
    assert caplog.messages == [
        "its certificate has expired",
        "it says nothing",
        "its certificate has expired (2 more times since)",
    ]


def test_warnings_from_many_addresses_are_limited_in_total(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 100.0
    throttled = ThrottledLog(lambda: now)
    for number in range(1000):
        throttled.warn(f"fd00::{number:x}", "not-encrypted", "refused")
    now += 60
    throttled.warn("fd00::1:1", "not-encrypted", "refused")
    assert caplog.messages == [
        *["refused"] * 60,
        "suppressed 940 more RPC connection warnings",
        "refused",
    ]
