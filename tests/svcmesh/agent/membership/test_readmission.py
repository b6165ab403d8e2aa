"""Which invitations a wiped server accepts. `test_wiped_hosts.py` has whole clusters."""

import asyncio
import json
from unittest.mock import AsyncMock, MagicMock

import pytest

from gossip.serf.events import UserPayloadReceived
from gossip.types import Address, MemberName, Peer
from svcmesh.agent.membership.readmission import READMISSION_PREFIX, Readmission
from tests.support import virtual

SENDER = {"node_id": "two", "name": "s2", "address": ["10.0.0.2", 8301]}
INVITATION = {"sender": SENDER, "datacenter": "dc1", "is_invitation": True, "lineage": ["a"]}


def outcome(monkeypatch, notice, *, own="x", peers=(), servers=1, writers=(), **flags):
    """Deliver a notice to a server in the cluster `own`, and return what the server does."""
    config = MagicMock(datacenter="dc1", server=True, dev=flags.get("is_dev", False))
    lan, joining = MagicMock(node_id="own", servers=[None] * servers), MagicMock()
    catalog, store = MagicMock(), MagicMock()
    lan.joiner.join, store.server.consensus.start_over = AsyncMock(), AsyncMock()
    lan.pool.gossip.member.return_value = None
    lan.pool.gossip.peers.return_value = [Peer(MemberName(one), Address("", 0)) for one in peers]
    lan.pool.present_count.return_value = 1 + len(peers)
    lan.joiner.has_unreached = flags.get("has_unreached", False)
    lan.joiner.has_answer = flags.get("has_answer", False)
    joining.has_searched.return_value = flags.get("has_searched", True)
    catalog.replica.external.versions.return_value = [
        MagicMock(**{"origin.node_id": one}) for one in writers
    ]
    store.server.cluster.store_tag.lineage = tuple(own)
    monkeypatch.setattr(Readmission, "_is_store_unused", lambda _: not flags.get("is_used"))

    async def deliver():
        readmission = Readmission(config, lan, joining, catalog, store)
        raw = notice if isinstance(notice, bytes) else json.dumps(INVITATION | notice).encode()
        readmission.handle(UserPayloadReceived(READMISSION_PREFIX + raw, Address("10.0.0.2", 1)))
        await asyncio.sleep(1)
        return readmission.warnings()

    steps = {
        "warn": virtual.run(deliver()),
        "postpone": joining.postpone_bootstrap.called,
        "reset": store.server.consensus.start_over.called,
        "join": lan.joiner.join.called,
    }
    return " ".join(step for step, is_done in steps.items() if is_done)


@pytest.mark.parametrize(
    ("notice", "host", "expected"),
    [
        ({}, {}, "postpone reset join"),
        ({}, {"own": ""}, "postpone join"),
        ({}, {"own": "a"}, "postpone join"),
        ({}, {"is_dev": True}, "postpone join"),
        ({}, {"is_used": True}, "warn"),
        ({}, {"writers": ["other"]}, "warn"),
        ({}, {"peers": ["c1"]}, "warn"),
        ({}, {"has_searched": False}, ""),
        ({}, {"own": "", "has_unreached": True}, ""),
        ({}, {"own": "", "has_unreached": True, "has_answer": True}, ""),
        (
            {"known": ["c1"]},
            {"own": "", "has_unreached": True, "has_answer": True, "peers": ["c1"]},
            "postpone join",
        ),
        ({}, {"has_unreached": True}, "postpone reset join"),
        ({"known": ["c1"]}, {"peers": ["c1"], "writers": ["other"]}, "postpone reset join"),
        ({"known": ["c1"]}, {"peers": ["c1"], "writers": ["own"]}, "warn"),
        ({"known": ["c1"]}, {"peers": ["c1", "c2"]}, "warn"),
        ({"known": ["s3"]}, {"peers": ["s3"], "servers": 2}, "warn"),
        ({"lineage": []}, {}, "join"),
        ({"lineage": [], "awaits_servers": True}, {}, "warn"),
        ({"lineage": [], "awaits_servers": True}, {"own": ""}, "postpone join"),
        ({"awaits_servers": True}, {}, "postpone reset join"),
        ({"datacenter": "dc2"}, {}, ""),
        ({"is_invitation": False}, {}, ""),
        ({"sender": SENDER | {"address": ["s2.test", 8301]}}, {}, ""),
        ({"known": 1}, {}, ""),
        (b"\xff", {}, ""),
    ],
)
def test_invitation(monkeypatch, notice, host, expected):
    assert outcome(monkeypatch, notice, **host) == expected
