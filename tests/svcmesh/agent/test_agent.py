from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir


async def test_every_setting_that_can_be_reloaded_has_somebody_who_applies_it() -> None:
    agent = Agent(load_config({"dev": True}, []), DataDir(None))
    await agent.close()
