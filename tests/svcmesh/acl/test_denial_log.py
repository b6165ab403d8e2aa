"""Every denial is recorded, and a flood of denials fills neither the log nor memory."""

import logging

import pytest

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.denial_log import (
    LINES_MAX,
    LINES_PER_SUBJECT_MAX,
    PERIOD_S,
    REASON_CHARS_MAX,
    DenialLog,
)
from svcmesh.acl.denials import Denials


def key(name: str) -> RequiredAccess:
    return RequiredAccess(Resource.KEY, AccessLevel.READ, name)


class Traced:
    def __init__(self) -> None:
        self.now = 1000.0
        self.denials = Denials(lambda: self.now)
        self.subject = DenialLog(self.denials, lambda: self.now)

    def deny(self, accessor: str, name: str) -> None:
        self.subject.record(accessor, key(name), "refused GET", f"{accessor} lacks {name}")


def test_denial_is_logged_counted_and_listed(caplog: pytest.LogCaptureFixture) -> None:
    traced = Traced()
    traced.deny("a", "x")
    traced.subject.record_unknown_token("10.0.0.1", "refused PUT from 10.0.0.1", "ACL not found")
    assert caplog.messages == ["refused GET: a lacks x", "refused PUT from 10.0.0.1: ACL not found"]
    assert traced.subject.counted == {"refused.key:read": 1, "refused.unknown-token": 1}
    assert traced.denials.by_token().keys() == {"a"}


def test_repeated_denials_are_summarized(caplog: pytest.LogCaptureFixture) -> None:
    traced = Traced()
    for number in range(500):
        traced.deny("a", "x")
        traced.deny("b", f"{number}")
    assert len(caplog.messages) == 1 + LINES_PER_SUBJECT_MAX
    traced.deny("c", "x")
    assert caplog.messages[-1] == "refused GET: c lacks x"
    caplog.clear()
    traced.now += PERIOD_S
    traced.subject.log_summary()
    (line,) = caplog.messages
    assert f"ACLs denied {1000 - 1 - LINES_PER_SUBJECT_MAX} more requests" in line
    traced.deny("a", "x")
    assert caplog.messages[-1] == "refused GET: a lacks x"


def test_unknown_tokens_from_many_addresses_cannot_fill_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)
    traced = Traced()
    for number in range(10 * LINES_MAX):
        traced.subject.record_unknown_token(f"2001:db8::{number:x}", "refused GET", "ACL not found")
    assert len(caplog.messages) == LINES_MAX
    assert traced.subject.counted["refused.unknown-token"] == 10 * LINES_MAX


def test_distinct_requests_with_unknown_tokens_are_logged_up_to_the_limit(
    caplog: pytest.LogCaptureFixture,
) -> None:
    traced = Traced()
    for number in range(100):
        for path in ("a", "b"):
            traced.subject.record_unknown_token(
                "10.0.0.1", f"refused GET /v1/kv/{path}", "ACL not found"
            )
        if number:
            traced.subject.record_unknown_token(
                "10.0.0.1", f"refused GET /{number}", "ACL not found"
            )
    assert caplog.messages[:2] == [f"refused GET /v1/kv/{path}: ACL not found" for path in "ab"]
    assert len(caplog.messages) == LINES_PER_SUBJECT_MAX


def test_long_name_cannot_make_a_log_line_long(caplog: pytest.LogCaptureFixture) -> None:
    Traced().deny("a", "x" * 10 * REASON_CHARS_MAX)
    (line,) = caplog.messages
    assert len(line) < 2 * REASON_CHARS_MAX
