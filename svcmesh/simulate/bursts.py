"""An optimization for message bursts: deliver each member's messages consecutively.

In strict time order, thousands of other members run between two messages for the same member, and
the resulting CPU cache misses dominated the run time. No message arrives in the clock slot in which
it was sent, so members cannot affect each other within a slot and their order does not matter.
Their sends are replayed in time order afterward, so that the network's random draws are unchanged.
"""

from functools import partial
from math import inf
from typing import Final

from svcmesh.simulate.clock import Posting
from svcmesh.simulate.network import SimulatedNetwork

SLOT_S: Final = 1 / 2048
"""Just below the default minimum link latency."""

BURST_MIN: Final = 4096
"""Slots with fewer entries are not reordered."""


def expect_bursts(network: SimulatedNetwork, kind: type[object]) -> None:
    """Speed up the simulation of bursts of `kind` datagrams by delivering them per receiver.

    Handling such a datagram must affect only its receiver. Call this before scheduling anything.
    """
    network.clock.slot_s = SLOT_S
    network.clock.arrange = partial(_arrange, network, kind)


def _arrange(network: SimulatedNetwork, kind: type[object], due: list[Posting]) -> list[Posting]:
    """Reorder the callbacks of a busy time slot, grouping `kind` datagrams by receiver."""
    if len(due) < BURST_MIN or network.latency_s_min < SLOT_S:
        return due
    arranged: list[Posting] = []
    burst: list[Posting] = []
    for entry in due:
        _, _, action, arguments = entry
        if action is network.deliver and arguments[2].__class__ is kind:
            burst.append(entry)
        else:
            arranged += (*_by_receiver(network, burst), entry)
            burst = []
    return arranged + _by_receiver(network, burst)


def _by_receiver(network: SimulatedNetwork, burst: list[Posting]) -> list[Posting]:
    if not burst:
        return burst
    entries: dict[object, list[Posting]] = {}
    for entry in burst:
        entries.setdefault(entry[3][1], []).append(entry)
    return [
        [burst[0][0], -1, network.hold_back, ()],
        *(entry for group in entries.values() for entry in group),
        [burst[-1][0], inf, network.let_out, ()],
    ]
