"""The size limit of the relay's queue applies to waiting changes, not to changes already sent."""

from math import inf
from random import Random

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.messages import Page, Relay
from svcmesh.catalog.replica.sending import flow_control, relay


def page(number: int) -> Page:
    return Page(False, Origin(NodeId("child"), 1), 0, 0, number - 1, number, False, ())


def test_full_queue_drops_changes_and_accepts_more_once_it_is_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(flow_control, "QUEUED_BYTES_MAX", 3 * encoded_bytes(page(1)))
    delivered: list[int] = []
    root = relay.TreeRelay(
        ReplicaConfig(),
        name="root",
        peers=list,
        send=lambda _peers, _message: None,
        deliver=lambda _sender, pages, _now: delivered.extend(each.through for each in pages),
        now=0.0,
        rng=Random(1),
    )
    for first in (1, 11, 21):
        pages = tuple(page(number) for number in range(first, first + 5))
        root.handle_relay("child", Relay(first, 0, None, pages), now=first)
        while root.deadline_at < inf:
            root.handle_timer(now=root.deadline_at)
    assert delivered == [1, 2, 3, 11, 12, 13, 21, 22, 23]
