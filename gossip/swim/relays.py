"""Indirect pings: chooses the members that ping a target on this member's behalf (8.2)."""

from collections.abc import Iterable
from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.table import MemberEntry
from gossip.swim.versions import PMAX_NACK, pmax
from gossip.types import Address, MemberName, MemberState, SeqNo
from gossip.wire.messages import IndirectPing

HUBS_ASKED_MAX: Final = 3


def note_ack(context: SwimContext, target: MemberName, source: Address) -> None:
    """With `ring_pings`, remember the sender of an ack for a probe of `target`, if it is a relay.

    If a firewall separates groups of members, few members may reach both sides, and random relays
    would often all fail. A hub is not remembered, because hubs are asked only as a last resort.
    """
    senders = context.table.at(source)
    if not senders or senders[0].name == target:
        return
    if context.config.swim.ring_pings and not context.topology.is_hub_name(senders[0].name):
        context.useful_relay = senders[0].name


def ping_indirectly(
    context: SwimContext,
    packets: PacketBuilder,
    target: MemberEntry,
    seq_no: SeqNo,
    *,
    count: int,
    neighbors: Iterable[MemberEntry] = (),
) -> list[MemberEntry]:
    """Ask up to `count` random alive members, and at most `indirect_count`, to ping `target`.

    If there are several, one is the relay that `note_ack` remembered. Return the relays that
    will send a nack if the target does not respond.

    `neighbors` are the few members that are reachable during a partition. If none of them was
    chosen, ask one in addition to that limit, because its nack shows that the local network works.
    """
    config, local, topology = context.config.swim, context.local, context.topology

    def may_relay(entry: MemberEntry) -> bool:
        return (
            entry.state == MemberState.ALIVE
            and entry.name not in (local.node, target.name)
            and (topology.presumes_path(entry.name) or entry.name in topology.direct)
            and (topology.has_hub or entry.name not in topology.hubs)
        )

    relays = context.table.sample(min(count, config.indirect_count), may_relay)
    useful = None if context.useful_relay is None else context.table.get(context.useful_relay)
    if len(relays) > 1 and useful is not None and may_relay(useful) and useful not in relays:
        relays[0] = useful
    usable_neighbors = [entry for entry in neighbors if may_relay(entry)]
    if relays and usable_neighbors and set(relays).isdisjoint(usable_neighbors):
        relays.append(context.rng.choice(usable_neighbors))
    nackers = [relay for relay in relays if config.lifeguard and pmax(relay.vsn) >= PMAX_NACK]
    for relay in relays:
        ping_through(context, packets, relay, target, seq_no, wants_nack=relay in nackers)
    return nackers


def choose_hubs(context: SwimContext, target: MemberEntry) -> list[MemberEntry]:
    """Return the hubs to ask about `target`: several, because one may be down or cut off."""
    hubs = [hub for hub in context.topology.hubs.values() if hub is not target]
    return hubs if len(hubs) <= HUBS_ASKED_MAX else context.rng.sample(hubs, HUBS_ASKED_MAX)


def ping_through(
    context: SwimContext,
    packets: PacketBuilder,
    relay: MemberEntry,
    target: MemberEntry,
    seq_no: SeqNo,
    *,
    wants_nack: bool,
) -> None:
    local = context.local
    to, sender = (target.addr, target.port, target.name), (local.addr, local.port, local.node)
    packets.send(relay.address, IndirectPing(seq_no, *to, wants_nack, *sender))
