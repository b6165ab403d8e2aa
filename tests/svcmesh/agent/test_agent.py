import asyncio
import base64
import json
from pathlib import Path

import pytest

from svcmesh.agent.agent import Agent
from svcmesh.catalog.records import HealthStatus
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir


async def test_every_reloadable_setting_has_a_handler() -> None:
    agent = Agent(load_config({"dev": True}, []), DataDir(None))
    await agent.close()


@pytest.mark.parametrize("is_server", [False, True])
async def test_use_of_another_datacenter_during_shutdown_leaves_no_task(
    is_server: bool, tmp_path: Path
) -> None:
    flags = {"server": is_server, "bind": "127.0.0.1", "data-dir": str(tmp_path)}
    agent = Agent(load_config(flags, []), DataDir(None))

    def use_datacenter() -> None:
        """Start a watch of dc2, like a lookup that is still running during shutdown."""
        agent.parts.remote.is_silent("dc2")
        if agent.parts._peer_rpc is not None:
            agent.parts._peer_rpc.is_silent("dc2")

    agent.parts.components.add(close=use_datacenter)
    await agent.close()
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def test_changed_gossip_key_needs_a_restart_only_if_it_is_not_installed(
    tmp_path: Path,
) -> None:
    old_key, new_key, path = b"o" * 32, b"n" * 32, tmp_path / "agent.json"

    def configure(key: bytes) -> None:
        path.write_text(json.dumps({"encrypt": base64.b64encode(key).decode()}))

    async def needs_restart() -> list[str]:
        await agent.parts.reloading.reload()
        return [*agent.parts.reloading.facts.needs_restart]

    configure(old_key)
    agent = Agent(load_config({"dev": True}, [path]), DataDir(None))
    keyring = agent.parts.lan.pool.keys
    assert keyring is not None
    try:
        configure(new_key)
        assert await needs_restart() == ["encrypt"]
        keyring.restore([new_key])
        assert await needs_restart() == []
        # The next rotation has finished, but the setting has not been updated yet.
        keyring.restore([b"x" * 32])
        assert await needs_restart() == []
    finally:
        await agent.close()


async def test_reload_starts_and_stops_discarding_check_output(tmp_path: Path) -> None:
    path = tmp_path / "agent.json"
    path.write_text(json.dumps({"check": {"id": "c", "ttl": "1h"}}))
    agent = Agent(load_config({"dev": True}, [path]), DataDir(None))
    try:
        for discards, expected in ((True, ""), (False, "text")):
            content = {"check": {"id": "c", "ttl": "1h"}, "discard_check_output": discards}
            path.write_text(json.dumps(content))
            await agent.parts.reloading.reload()
            await agent.parts.local.report("c", HealthStatus.PASSING, "text")
            assert agent.parts.local.running.table["c"].output == expected
    finally:
        await agent.close()
