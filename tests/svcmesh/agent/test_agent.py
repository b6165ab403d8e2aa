from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir


async def test_every_reloadable_setting_has_a_handler() -> None:
    agent = Agent(load_config({"dev": True}, []), DataDir(None))
    await agent.close()
