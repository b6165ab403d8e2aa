from unittest.mock import patch

from dnsserver import DnsServer
from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir


async def test_reload_without_changes_empties_the_recursor_cache() -> None:
    agent = Agent(load_config({"dev": True}, []), DataDir(None))
    try:
        with patch.object(DnsServer, "clear_recursor_cache") as clear:
            await agent.parts.reloading.reload()
        clear.assert_called_once()
    finally:
        await agent.close()
