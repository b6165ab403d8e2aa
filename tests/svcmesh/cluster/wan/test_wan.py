"""Whether a server's list of datacenters can be taken as complete."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from svcmesh.cluster.lan.joining import JoinFailure
from svcmesh.cluster.wan import wan


@pytest.mark.parametrize(
    ("known_peer", "join_failure", "expected"),
    [
        ("s2.dc1", None, True),
        ("s1.dc2", None, False),
        ("s2.dc1", JoinFailure("no answer", 0.0), False),
    ],
)
async def test_datacenters_are_not_known_while_expected_ones_are_missing(
    monkeypatch: pytest.MonkeyPatch,
    known_peer: str,
    join_failure: JoinFailure | None,
    expected: bool,
) -> None:
    for component in ("PoolKeyring", "GossipPool", "SummaryRuntime"):
        monkeypatch.setattr(wan, component, MagicMock())
    config = MagicMock(node_name="s1", datacenter="dc1")
    state = MagicMock(known_peers=[SimpleNamespace(name=known_peer)])
    pool = wan.WanPool(config, MagicMock(), MagicMock(), MagicMock(), state)
    pool.joiner.failure = join_failure
    assert pool.knows_datacenters is expected
