"""Reloading templates, and the files that they import."""

import asyncio
from pathlib import Path

import pytest

from svcmesh.integrations.templates.runner import Job
from tests.support.builders import new_template_runner
from tests.support.patience import until
from tests.svcmesh.integrations.templates.fake_agent import Agent, instance, play, wait_for_content

SHARED = "{% set count = service('web') | length %}"
MAIN = "{% from 'shared' import count %}{{ count }}"


@pytest.mark.parametrize(
    "template",
    [MAIN, "{% import 'shared' as s %}{{ s.count }}", "{% include 'main' without context %}"],
)
def test_imported_variable_has_current_data(tmp_path: Path, template: str) -> None:
    async def story(agent: Agent, file: Path) -> None:
        await wait_for_content(file, "1")
        agent.say("web", [])
        await wait_for_content(file, "0")

    (tmp_path / "shared").write_text(SHARED)
    (tmp_path / "main").write_text(MAIN)
    play(tmp_path, template, story)


@pytest.mark.parametrize(
    ("name", "broken"),
    [("in", "{% if"), ("in", "{{ typo }}"), ("in", "invalid"), ("in", None), ("shared", "{% if")],
)
async def test_previous_template_follows_changes_until_a_broken_edit_is_corrected(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str, broken: str | None
) -> None:
    (tmp_path / "shared").write_text(SHARED)
    (tmp_path / "in").write_text(MAIN)
    agent, job = Agent(web=[instance("10.0.0.2")]), Job(tmp_path / "in", tmp_path / "out")
    runner = new_template_runner(agent, [job], wait_s=0, check="! grep -q invalid %s")
    task = asyncio.create_task(runner.run())
    await wait_for_content(job.target, "1")
    (tmp_path / name).unlink()
    if broken:
        (tmp_path / name).write_text(broken)
    runner.request_reload()
    await until(lambda: "keeping the previous template" in caplog.text)
    agent.say("web", [])
    await wait_for_content(job.target, "0")
    (tmp_path / "shared").write_text("{% set count = 7 %}")
    job.source.write_text(f"new {MAIN}")
    runner.request_reload()
    await wait_for_content(job.target, "new 7")
    assert caplog.text.count("ERROR") == 1
    task.cancel()
