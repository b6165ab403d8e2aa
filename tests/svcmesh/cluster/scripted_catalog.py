"""A real catalog without a directory or a network, whose peers are played by the test."""

import asyncio
from random import Random
from unittest.mock import patch

from gossip.types import Address
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord
from svcmesh.catalog.replica.codec import (
    encode_envelope,
    read_envelope_untrusted,
    unpack_envelope_untrusted,
)
from svcmesh.catalog.replica.messages import Compare, Envelope, Same, SyncPhase
from tests.svcmesh.catalog.replica.rows import service
from tests.svcmesh.catalog.replica.scripted import broadcast, page


def payload_from(peer, message):
    return encode_envelope(Envelope(peer, f"id-{peer}", 0, message))


def records_of(name):
    """Return the broadcast of a node and its instance of `web`."""
    node = NodeRecord(name, "10.0.0.1", "dc1")
    return broadcast(page(f"id-{name}", 1, node), page(f"id-{name}", 2, service("web")))


class ScriptedCatalog(Catalog):
    """The catalog of the agent `me`. The node ID of a member NAME is `id-NAME`."""

    cluster_ids = ("a",)
    """Kept here, because a `Catalog` keeps it in its directory."""

    def __init__(self, *, expects_peers=False, **node_fields):
        self.sent = []
        """The recipient and the decoded message of everything that the catalog has sent."""
        self.peer_phase = SyncPhase.READY
        """The sync phase with which peers agree to each comparison, or None if they are silent."""
        node = LocalNode("me", "id-me", "dc1", 1, 1, expects_peers, **node_fields)
        with patch("svcmesh.catalog.catalog.Random", lambda: Random(1)):
            super().__init__(node, send=self._play_peer, raise_epoch=lambda _: None)
        self.start()

    def note_cluster(self, cluster_ids, *, has_servers):
        self.cluster_ids = cluster_ids or self.cluster_ids

    def hear(self, peer, message):
        self.receive(payload_from(peer, message), Address("10.0.0.1", 8301))

    def add_host(self, name):
        """Add a live peer, with `records_of(name)`."""
        self.member_alive(name, f"id-{name}", is_peer=True)
        self.hear(name, records_of(name))

    def _play_peer(self, peer, payload, _by_stream):
        fields = unpack_envelope_untrusted(payload, bytes_max=2**20)
        message = read_envelope_untrusted(*fields).message
        self.sent.append((peer, message))
        if isinstance(message, Compare) and self.peer_phase is not None:
            asyncio.get_running_loop().call_soon(self.hear, peer, Same(self.peer_phase))
