"""Which changes a new HAProxy process gets again. Both clocks show the same time here."""

import pytest

from svcmesh.integrations.templates.haproxy_config import HaproxyError, Server
from svcmesh.integrations.templates.haproxy_reloads import (
    LOAD_S_MAX,
    TAKEOVER_S,
    ReloadTracker,
    ServerChange,
)


def poll(tracker, *, started, now):
    """Let the process that started at `started` answer, and return the servers to repeat."""
    tracker.note_process(started, now=now, now_utc=now)
    return [name for name, _ in tracker.take_missed_changes(now=now)]


def change(tracker, name, *, now, options=(), is_removal=False):
    server = Server("10.0.0.1:80", options)
    tracker.note_change(name, ServerChange(now, server, is_removal, ""), now=now)


def reload(tracker, *, now):
    tracker.note_reload_needed(now_utc=now)
    return tracker.begin_reload(now=now)


@pytest.fixture
def tracker():
    """A tracker that has known the process from time 10 for a while."""
    tracker = ReloadTracker()
    for now in 20, 30:
        poll(tracker, started=10, now=now)
    return tracker


def test_new_process_gets_the_changes_since_its_start_twice_and_removals_last(tracker):
    change(tracker, "earlier", now=100)
    change(tracker, "removed", now=102, is_removal=True)
    change(tracker, "added", now=103)
    assert poll(tracker, started=10, now=104) == []
    assert poll(tracker, started=101, now=110) == ["added", "removed"]
    # The old process answers once more, which is no further takeover.
    assert poll(tracker, started=10, now=110.5) == []
    assert poll(tracker, started=101, now=111) == []
    assert poll(tracker, started=101, now=110 + TAKEOVER_S) == ["added", "removed"]
    assert poll(tracker, started=101, now=120) == []


def test_process_is_new_also_if_the_clock_was_set_back(tracker):
    change(tracker, "a", now=6)
    assert poll(tracker, started=5, now=7) == ["a"]


def test_only_a_process_that_started_before_the_file_was_written_needs_another_reload(tracker):
    reload(tracker, now=100)
    change(tracker, "a", now=101)
    assert poll(tracker, started=10, now=105) == []
    with pytest.raises(HaproxyError, match="started before the file was written"):
        poll(tracker, started=99, now=110)
    assert tracker.begin_reload(now=110.5) == TAKEOVER_S - 0.5
    assert poll(tracker, started=99, now=115) == []
    assert poll(tracker, started=112, now=120) == []
    assert not tracker.is_watching(now=120)


def test_own_reload_gets_the_later_changes_without_another_reload(tracker):
    assert reload(tracker, now=100) == 0
    change(tracker, "a", now=101, is_removal=True)
    change(tracker, "a", now=102)
    assert poll(tracker, started=100.1, now=110) == ["a"]
    assert poll(tracker, started=100.1, now=120) == ["a"]
    assert reload(tracker, now=130) == 0


def test_clock_that_is_set_back_before_a_reload_causes_only_one_more(tracker):
    reload(tracker, now=3700)
    with pytest.raises(HaproxyError):
        poll(tracker, started=101, now=102)
    tracker.begin_reload(now=102)
    assert poll(tracker, started=104, now=105) == []


def test_first_reload_does_not_wait_for_a_process_that_was_running_before():
    tracker = ReloadTracker()
    tracker.note_process(10, now=100, now_utc=100)
    assert reload(tracker, now=100) == 0
    assert poll(tracker, started=10, now=110) == []


def test_server_that_returns_with_other_options_needs_a_reload_of_an_earlier_process(tracker):
    change(tracker, "a", now=100, is_removal=True)
    change(tracker, "a", now=110, options=("check",))
    with pytest.raises(HaproxyError):
        poll(tracker, started=99, now=120)
    assert poll(tracker, started=105, now=130) == ["a"]


@pytest.mark.parametrize("act", [reload, lambda tracker, now: change(tracker, "a", now=now)])
def test_idle_template_does_not_poll(tracker, act):
    assert not tracker.is_watching(now=99)
    act(tracker, now=100)
    assert tracker.is_watching(now=99 + LOAD_S_MAX)
    assert not tracker.is_watching(now=100 + LOAD_S_MAX)


def test_old_changes_are_forgotten(tracker):
    change(tracker, "old", now=100)
    change(tracker, "new", now=200)
    assert poll(tracker, started=50, now=101 + LOAD_S_MAX) == ["new"]
