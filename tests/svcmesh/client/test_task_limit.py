"""An application that cannot start a thread for a while keeps getting current instances."""

from dataclasses import replace

from tests.support.patience import until
from tests.support.task_limit import at_task_limit
from tests.svcmesh.client.fakes import EAGER, agent_and_client


async def test_picker_with_a_cache_follows_changes_while_no_thread_can_start(tmp_path):
    async with agent_and_client(replace(EAGER, cache_dir=tmp_path)) as (agent, client):
        agent.put("web-1")
        with at_task_limit():
            async with client.picker("web") as picker:
                agent.put("web-2")
                await until(lambda: len(picker.instances) == 2)
        assert not any(tmp_path.iterdir())
