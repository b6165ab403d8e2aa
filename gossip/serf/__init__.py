"""The Serf layer on top of SWIM: tags, statuses, events and queries. Drivers call only `Serf`."""

from gossip.serf.machine import LocalMember, Serf
from gossip.serf.members import as_member
from gossip.serf.vivaldi import distance_s, is_believable

__all__ = ["LocalMember", "Serf", "as_member", "distance_s", "is_believable"]
