"""Unresponsive servers are tried last, and requests fail fast only if all stay unresponsive."""

import pytest

from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.cluster.wan.server_failures import (
    DOWN_S,
    FAIL_FAST_S,
    HOLD_S,
    ServerAddress,
    ServerFailures,
)

A, B = (ServerAddress((host, 8300), "dc2") for host in ("10.0.0.1", "10.0.0.2"))


def test_unresponsive_server_is_tried_last_for_a_while() -> None:
    losses = ServerFailures()
    losses.note(A, now=0.0)
    assert losses.in_order([A, B], now=1.0) == [B, A]
    assert losses.in_order([A, B], now=DOWN_S) == [A, B]


def test_briefly_unresponsive_server_is_retried_while_the_other_is_dead() -> None:
    losses = ServerFailures()
    for now in range(60):
        losses.note(A, now=now)
    losses.note(B, now=60.0)
    assert losses.may_return([A, B], now=60.0)
    assert set(losses.in_order([A, B], now=60.1)) == {A, B}
    losses.end(B)
    assert losses.in_order([A, B], now=60.2) == [B, A]


def test_requests_fail_fast_while_all_servers_stay_unresponsive() -> None:
    losses = ServerFailures()
    for server in (A, B):
        losses.note(server, now=0.0)
        losses.note(server, now=HOLD_S)
    assert not losses.may_return([A, B], now=HOLD_S)
    with pytest.raises(UnreachableError):
        losses.in_order([A, B], now=HOLD_S)


def test_requests_are_sent_again_once_one_failure_is_no_longer_recent() -> None:
    losses = ServerFailures()
    losses.note(A, now=0.0)
    losses.note(B, now=1.0)
    assert losses.in_order([A, B], now=FAIL_FAST_S) == [A, B]
