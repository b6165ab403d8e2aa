"""Queueing and dropping of received messages, on an agent whose steps take virtual time."""

import asyncio

import pytest

from gossip.types import Address
from svcmesh.catalog import inbox
from svcmesh.catalog.replica.codec import encode_envelope
from svcmesh.catalog.replica.messages import Ack, Compare, Detour, Envelope, Pages, Relay
from tests.support.virtual import in_virtual_time

PAGE_BYTES = 49_152


def payload(message, sender="writer"):
    return encode_envelope(Envelope(sender.ljust(inbox.TINY_BYTES_MAX), sender, 0, message))


BROADCAST = payload(Pages((), is_answer=False))


class Agent(inbox.Inbox):
    def __init__(self, step_s):
        super().__init__(self._apply, page_bytes=PAGE_BYTES)
        self.step_s, self.applied = step_s, []

    def _apply(self, message, _source, _reply):
        self.applied.append(message)
        asyncio.get_running_loop().skip(self.step_s)

    def get(self, *payloads, reply=None):
        for one in payloads:
            self.receive(one, Address("10.0.0.1", 8301), reply)


@pytest.mark.parametrize(
    ("message", "reply", "waits"),
    [
        (BROADCAST, None, True),
        (payload(Relay(1, 0, None, ())), None, True),
        (payload(Detour("a", ())), None, True),
        (BROADCAST, print, False),
        (payload(Pages((), is_answer=True)), None, False),
        (payload(Ack(1, 0, 0)), None, False),
        (payload(Compare(1)), None, False),
        (b"", None, False),
        pytest.param(b"\x80" + b"\x97" * 100_000, None, False, id="deeply nested"),
    ],
)
@in_virtual_time
async def test_only_broadcasts_wait_while_the_agent_is_busy(message, reply, waits):
    agent = Agent(0.01)
    agent.get(BROADCAST)
    agent.get(message, reply=reply)
    assert len(agent.applied) == (1 if waits else 2)
    await asyncio.sleep(1)
    agent.get(BROADCAST)
    assert agent.applied == [BROADCAST, message, BROADCAST]


@in_virtual_time
async def test_burst_is_applied_in_order_and_in_slices_without_loss_or_pause():
    agent, burst = Agent(0.001), [payload(Relay(n, 0, 1, ())) for n in range(1500)]
    agent.get(*burst)
    await asyncio.sleep(0.01)
    assert len(agent.applied) < 30
    await asyncio.sleep(1.5)
    assert (agent.applied, agent.is_lagging, agent.page_bytes) == (burst, False, PAGE_BYTES)


@in_virtual_time
async def test_flood_is_dropped_and_reported_but_does_not_hold_up_another_sender():
    agent, other = Agent(0.02), payload(Pages((), is_answer=False), "other")
    for second in range(1, 13):
        agent.get(*[BROADCAST] * 200, other)
        await asyncio.sleep(1)
        assert agent.applied.count(other) == second
    assert agent.is_lagging
    await asyncio.sleep(8)
    assert not agent.is_lagging
    assert agent.dropped == 12 * 201 - len(agent.applied) > 1000


@in_virtual_time
async def test_queue_is_bounded_and_is_discarded_on_close(monkeypatch):
    monkeypatch.setattr(
        inbox, "QUEUED_BYTES_MAX", 3 * (inbox.MESSAGE_OVERHEAD_BYTES + len(BROADCAST))
    )
    agent = Agent(0.01)
    for dropped in 6, 12:
        await asyncio.sleep(1)
        agent.get(*[BROADCAST] * 10)
        assert agent.dropped == dropped
    agent.close()
    await asyncio.sleep(1)
    assert len(agent.applied) == 5


@in_virtual_time
async def test_pages_shrink_after_slow_steps_and_grow_only_after_fast_large_ones():
    agent = Agent(0.1)
    agent.get(bytes(1000))
    agent.step_s = 0.001
    agent.get(bytes(1000))
    assert agent.page_bytes == inbox.PAGE_BYTES_MIN
    agent.get(*[bytes(PAGE_BYTES)] * 8)
    assert agent.page_bytes == PAGE_BYTES


@pytest.mark.parametrize(("step_s", "is_lagging"), [(0.01, False), (0.1, True)])
@in_virtual_time
async def test_steady_changes_count_as_lagging_only_if_their_steps_are_slow(step_s, is_lagging):
    agent = Agent(step_s)
    for _ in range(12):
        agent.get(BROADCAST)
        await asyncio.sleep(1)
    assert agent.is_lagging is is_lagging
