"""Initial peer discovery, join retries and leaving."""

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import cast
from unittest.mock import MagicMock

import pytest

from gossip import JoinResult
from svcmesh.agent.membership import joining
from svcmesh.agent.membership.joining import Joining
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.config import load_config
from tests.support.builders import new_joiner
from tests.support.patience import until


@pytest.mark.parametrize(
    ("retry_join", "knew_others", "is_looking"),
    [("[]", False, False), ('["127.0.0.9"]', False, True), ("[]", True, True)],
)
async def test_discovery_finishes_when_a_peer_responds_or_on_timeout(
    retry_join: str, knew_others: bool, is_looking: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config({"dev": True, "hcl": (f"retry_join = {retry_join}",)}, [])
    joiner, present = SimpleNamespace(has_answer=False), ["us"]
    lan = cast(
        "LanPool",
        SimpleNamespace(
            joiner=joiner,
            knew_others=knew_others,
            pool=SimpleNamespace(present_count=lambda: len(present)),
        ),
    )
    both = Joining(config, lan, None, MagicMock(), give_up=lambda _: None)
    assert both.has_searched() is not is_looking
    joiner.has_answer = True
    assert both.has_searched()
    joiner.has_answer = False
    # Gossip has found a peer from an earlier run.
    present.append("somebody")
    assert both.has_searched()
    present.pop()
    assert both.has_searched() is not is_looking
    monkeypatch.setattr(joining, "UNANSWERED_S", 0.0)
    assert both.has_searched()


async def test_leave_stops_join_attempts() -> None:
    attempts: list[Sequence[str]] = []

    class Gossip:
        async def join(self, addresses: Sequence[str], **_: object) -> JoinResult:
            attempts.append(addresses)
            return JoinResult(0, ())

        async def leave(self) -> None:
            attempts.clear()

    hcl = ('retry_join = ["127.0.0.9"], retry_interval = "1ms"',)
    config = load_config({"dev": True, "hcl": hcl}, [])
    pool = cast("GossipPool", SimpleNamespace(gossip=Gossip(), present_count=lambda: 1))
    lan = SimpleNamespace(joiner=new_joiner(pool, replays=False), knew_others=False, pool=pool)
    lan.configure_joins = lambda _config: None
    both = Joining(config, cast("LanPool", lan), None, MagicMock(), give_up=pytest.fail)
    both.retry_join(config)
    await until(lambda: attempts)
    await both.leave()
    await asyncio.sleep(0.01)
    assert not attempts


@pytest.mark.parametrize(
    ("hcl", "looked_for"),
    [
        ('start_join = ["10.0.0.1"]', ("10.0.0.1",)),
        ('start_join = ["10.0.0.1"], retry_join = ["10.0.0.2"]', ("10.0.0.2",)),
    ],
)
def test_start_join_addresses_are_retried_unless_retry_join_is_set(
    hcl: str, looked_for: Sequence[str]
) -> None:
    config = load_config({"dev": True, "hcl": (hcl,)}, [])
    joiner = MagicMock()
    lan = SimpleNamespace(joiner=joiner, knew_others=False, configure_joins=lambda _config: None)

    async def main() -> None:
        Joining(config, cast("LanPool", lan), None, MagicMock(), give_up=pytest.fail).retry_join(
            config
        )

    asyncio.run(main())
    assert tuple(joiner.keep_trying.call_args.args[0]) == looked_for


@pytest.mark.parametrize(
    ("hcl", "attempts_max"), [("", 2), ('consul { servers = ["127.0.0.1:8500"] }', 0)]
)
async def test_retry_max_wan_does_not_end_a_server_during_a_migration(hcl, attempts_max):
    flags = {"server": True, "bind": "127.0.0.1", "data-dir": "/unused", "hcl": [hcl]}
    config = load_config(flags | {"retry-join-wan": ["127.0.0.9"], "retry-max-wan": "2"}, [])
    wan = MagicMock()
    Joining(config, MagicMock(), wan, MagicMock(), give_up=pytest.fail).retry_join_wan(config)
    assert wan.joiner.keep_trying.call_args.kwargs["attempts_max"] == attempts_max
