"""The record of token uses: its precision, its limit, and what it leaves out."""

import pytest

from svcmesh.acl import usage as module
from svcmesh.acl.usage import SavedUsage, TokenUsage
from svcmesh.acl.usage_reports import UsageReport
from svcmesh.errors import DecodeError


def see(usage, accessor, at_utc, *, caller="", configured=()):
    (usage.pending_forwarded if caller else usage.pending_direct).add(accessor)
    usage.collect(frozenset(configured), now_utc=at_utc)


def test_use_is_recorded_once_with_the_start_of_its_minute():
    usage = TokenUsage(now_utc=10.5)
    see(usage, "a", 119)
    usage.collect(frozenset(), now_utc=500)
    assert usage.saved() == SavedUsage(10, {"a": 60})


def test_uses_within_a_minute_change_nothing():
    usage = TokenUsage(now_utc=0)
    for accessor in "aba":
        see(usage, accessor, 70)
    assert [*usage.direct] == ["a", "b"]


def test_own_tokens_and_forwarded_uses_are_not_saved():
    usage = TokenUsage(now_utc=0)
    see(usage, "own", 60, configured={"own"})
    see(usage, "remote", 60, caller="10.0.0.2")
    assert (usage.saved().direct, usage.forwarded) == ({}, {"remote": 60})


@pytest.mark.parametrize(("caller", "since_utc"), [("", 180), ("10.0.0.2", 0)])
def test_full_table_evicts_the_least_recent_use(monkeypatch, caller, since_utc):
    monkeypatch.setattr(module, "TOKENS_MAX", 2)
    usage = TokenUsage(now_utc=0)
    for minute, accessor in enumerate("abac", start=1):
        see(usage, accessor, minute * 60, caller=caller)
    assert (usage.direct | usage.forwarded, usage.since_utc) == ({"a": 180, "c": 240}, since_utc)


@pytest.mark.parametrize("at_utc", [-1, 2**40, "now"])
def test_report_with_an_impossible_time_is_rejected(at_utc):
    with pytest.raises(DecodeError):
        UsageReport.from_body_untrusted(["n1", 0, {"a": at_utc}, {}, []])
