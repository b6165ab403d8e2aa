"""The leader's flow control for one follower."""

import pytest

from svcmesh.raft.progress import Flow, Progress

PROBE, REPLICATE, SNAPSHOT = Flow
WINDOW = 3


def progress_in(flow):
    """Return a follower that has matched index 5, and is waiting for replies or a snapshot."""
    progress = Progress(next_index=6, now=0.0)
    progress.record_accepted(5)
    for index in (6, 7, 8):
        progress.record_sent(index, has_entries=True)
    if flow is PROBE:
        progress.record_rejected(8, 8)
        progress.record_sent(9, has_entries=True)
    elif flow is SNAPSHOT:
        progress.record_snapshot_started()
    return progress


def count_allowed_appends(progress):
    for count in range(2 * WINDOW):
        if not progress.may_send(WINDOW):
            return count
        progress.record_sent(progress.next, has_entries=True)
    return None


def apply(progress, event, *values):
    match event:
        case "accepted":
            return progress.record_accepted(*values)
        case "rejected":
            return progress.record_rejected(*values)
        case "heartbeat":
            return progress.record_heartbeat_reply()
    return progress.record_snapshot_finished(*values, is_ok=event == "snapshot sent")


@pytest.mark.parametrize(
    ("flow", "event", "expected"),
    [
        # The new flow, the match index, the next index, and the number of appends allowed.
        (REPLICATE, ("accepted", 6), (REPLICATE, 6, 9, 1)),
        (REPLICATE, ("accepted", 4), (REPLICATE, 5, 9, 1)),
        (REPLICATE, ("accepted", 20), (REPLICATE, 20, 21, 1)),
        (REPLICATE, ("heartbeat",), (REPLICATE, 5, 9, 1)),
        (REPLICATE, ("rejected", 7, 9), (PROBE, 5, 7, 1)),
        (REPLICATE, ("rejected", 8, 7), (PROBE, 5, 7, 1)),
        (REPLICATE, ("rejected", 8, 2), (PROBE, 5, 6, 1)),
        (REPLICATE, ("rejected", 5, 2), (PROBE, 0, 2, 1)),
        (REPLICATE, ("snapshot sent", 20), (REPLICATE, 5, 9, 0)),
        (PROBE, ("accepted", 5), (REPLICATE, 5, 6, WINDOW)),
        (PROBE, ("heartbeat",), (PROBE, 5, 8, 1)),
        (PROBE, ("rejected", 7, 6), (PROBE, 5, 6, 1)),
        (PROBE, ("rejected", 8, 6), (PROBE, 5, 8, 0)),
        (SNAPSHOT, ("accepted", 5), (SNAPSHOT, 5, 9, 0)),
        (SNAPSHOT, ("accepted", 6), (REPLICATE, 6, 7, WINDOW)),
        (SNAPSHOT, ("heartbeat",), (SNAPSHOT, 5, 9, 0)),
        (SNAPSHOT, ("rejected", 5, 2), (SNAPSHOT, 5, 9, 0)),
        (SNAPSHOT, ("snapshot sent", 20), (PROBE, 5, 21, 1)),
        (SNAPSHOT, ("snapshot sent", 3), (PROBE, 5, 9, 1)),
        (SNAPSHOT, ("snapshot failed", 20), (PROBE, 5, 9, 0)),
    ],
)
def test_event_determines_what_may_be_sent_next(flow, event, expected):
    progress = progress_in(flow)
    apply(progress, *event)
    state = progress.flow, progress.match, progress.next
    assert (*state, count_allowed_appends(progress)) == expected


@pytest.mark.parametrize("event", [("accepted", 8), ("heartbeat",)])
def test_surplus_replies_and_empty_appends_do_not_change_the_window(event):
    progress = progress_in(REPLICATE)
    for _ in range(2 * WINDOW):
        apply(progress, *event)
    progress.record_sent(8, has_entries=False)
    assert count_allowed_appends(progress) == WINDOW
