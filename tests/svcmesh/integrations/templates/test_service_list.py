"""The result of `services()` while the agent has no peers. No request for the list fails here."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from svcmesh.integrations.templates.runner import Job
from tests.support.builders import new_template_runner
from tests.support.virtual import in_virtual_time
from tests.svcmesh.integrations.templates.fake_agent import Agent

CONNECTED, ALONE, RESTARTED = "connected", "alone", "restarted without peers"


class RunningTemplate:
    def __init__(self, directory, expression):
        self._agent, self._job = Agent(), Job(directory / "in", directory / "out")
        self._job.source.write_text(f"{{{{ {expression} | join(' ') }}}}")
        self.runner = new_template_runner(self._agent, [self._job], wait_s=0)

    async def render(self, state, names):
        """Let an agent in `state` list the services `names`, and return the file's content."""
        self._agent.is_alone = state != CONNECTED
        self._agent.answers = {} if state == RESTARTED else {"ready": True}
        self._agent.say("services", {name: [] for name in names.split()})
        await asyncio.sleep(5)
        return self._job.target.read_text()


@asynccontextmanager
async def running_template(directory, expression="services()"):
    template = RunningTemplate(directory, expression)
    task = asyncio.create_task(template.runner.run())
    try:
        yield template
    finally:
        task.cancel()


STORIES = {
    "restart": [
        (CONNECTED, "own old web", "old own web"),
        (RESTARTED, "own", "old own web"),
        (RESTARTED, "own new", "new old own web"),
        (RESTARTED, "new", "new old web"),
        (CONNECTED, "new web", "new web"),
        (ALONE, "web", "web"),
        (RESTARTED, "own", "own web"),
    ],
    "the question about the last list reaches the next process": [
        (ALONE, "own web", "own web"),
        (RESTARTED, "own web", "own web"),
        (RESTARTED, "own", "own web"),
    ],
    "deregistration while alone": [(CONNECTED, "own web", "own web"), (ALONE, "web", "web")],
    "host that boots without peers": [(RESTARTED, "api old", "api old"), (RESTARTED, "api", "api")],
}
"""Each step has the agent's state, the names that it lists, and the expected file."""


@pytest.mark.parametrize("story", STORIES)
@in_virtual_time
async def test_only_names_that_a_restarted_agent_cannot_know_are_kept(tmp_path, story):
    async with running_template(tmp_path) as template:
        for state, names, expected in STORIES[story]:
            assert await template.render(state, names) == expected


@in_virtual_time
async def test_reload_neither_drops_kept_names_nor_keeps_local_ones(tmp_path):
    async with running_template(tmp_path) as template:
        await template.render(CONNECTED, "a b web")
        await template.render(RESTARTED, "a b")
        template.runner.request_reload()
        assert await template.render(RESTARTED, "a") == "a web"


@in_virtual_time
async def test_list_that_names_the_local_datacenter_follows_the_same_rule(tmp_path):
    async with running_template(tmp_path, "services(dc='dc1')") as template:
        await template.render(CONNECTED, "old own web")
        assert await template.render(ALONE, "own web") == "own web"
        assert await template.render(RESTARTED, "own") == "own web"


@in_virtual_time
async def test_other_results_are_rendered_as_they_are(tmp_path):
    agent, job = (
        Agent(nodes=[{"Node": "n1", "Address": ""}]),
        Job(tmp_path / "in", tmp_path / "out"),
    )
    agent.is_alone = True
    job.source.write_text("{{ nodes()[0].name }}")
    async with asyncio.timeout(60):
        assert await new_template_runner(agent, [job], wait_s=0).run_once()
    assert job.target.read_text() == "n1"
