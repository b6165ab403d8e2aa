"""When the template runner replaces a file, and when it keeps the old one."""

import asyncio
import base64
import errno
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.client.errors import RequestRefusedError
from svcmesh.client.transport import JsonResponse
from svcmesh.integrations.templates import output
from svcmesh.integrations.templates.dependencies import KEY_REQUESTS_MAX
from svcmesh.integrations.templates.escaping import safe_name
from svcmesh.integrations.templates.rendering import TemplateError
from svcmesh.integrations.templates.runner import Job
from svcmesh.lib.loop import backoff
from svcmesh.net.acl_filtering import AclFiltering
from tests.interop.processes import wait_until
from tests.support import virtual
from tests.support.builders import new_template_runner
from tests.support.patience import until
from tests.support.permissions import create_shared_file, permissions_of
from tests.svcmesh.integrations.templates.fake_agent import (
    Agent,
    content,
    instance,
    play,
    wait_for_content,
)

WEB = "{% for one in service('web') %}\n{{ one.address }}:{{ one.port }}\n{% endfor %}\n"


def test_file_is_updated_and_kept_while_the_agent_is_unreachable(tmp_path: Path) -> None:
    async def story(agent: Agent, file: Path) -> None:
        await wait_for_content(file, "10.0.0.2:80\n")
        agent.say("web", [instance("10.0.0.2"), instance("evil; drop", service_id="web-2")])
        agent.say("web", [instance("10.0.0.3")])
        await wait_for_content(file, "10.0.0.3:80\n")
        agent.is_away = True
        agent.say("web", [])
        await asyncio.sleep(0.05)
        assert content(file) == "10.0.0.3:80\n"
        agent.is_away = False
        await wait_for_content(file, "")

    play(tmp_path, WEB, story)


@pytest.mark.parametrize("has_acl", [False, True])
def test_rendered_file_keeps_its_permissions(tmp_path: Path, has_acl: bool) -> None:
    create_shared_file(tmp_path / "out", has_acl=has_acl)
    before = permissions_of(tmp_path / "out")

    async def story(_: Agent, file: Path) -> None:
        await wait_for_content(file, "10.0.0.2:80\n")
        assert permissions_of(file) == before

    play(tmp_path, WEB, story)


def test_owner_that_cannot_be_kept_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "out").write_text("old")
    owner = (tmp_path / "out").stat()
    denied = PermissionError(errno.EPERM, "Operation not permitted")
    monkeypatch.setattr(output, "copy_permissions", Mock(side_effect=denied))

    async def story(_: Agent, file: Path) -> None:
        await until(lambda: f"the owner {owner.st_uid}:{owner.st_gid} " in caplog.text)
        assert content(file) == "old"

    play(tmp_path, WEB, story)


def test_servers_skips_instances_without_an_ip_address_and_port(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    odd = [("db.local", 80), ("fe80::1%eth7", 80), ("10.0.0.1:80", 80), ("10.0.0.2", 0)]
    found = [("::1", 80), ("10.0.0.3", 80), *odd]

    async def story(_: Agent, file: Path) -> None:
        await wait_for_content(file, "n1_-a.0 [::1]:80\nn1_-a.1 10.0.0.3:80\n")

    template = "{% for one in servers('web') %}\n{{ one.label }} {{ one.at }}\n{% endfor %}\n"
    answer = [instance(*one, service_id=f"a.{number}") for number, one in enumerate(found)]
    play(tmp_path, template, story, lambda: Agent(web=answer))
    for number in range(2, 6):
        assert caplog.text.count(f"a.{number} on n1") == 1


@pytest.mark.parametrize(("state", "at_first"), [("is_away", True), ("is_whole", False)])
def test_nothing_is_written_until_the_agent_is_reachable_and_in_sync(
    tmp_path: Path, state: str, *, at_first: bool
) -> None:
    async def story(agent: Agent, file: Path) -> None:
        await until(lambda: agent.asked)
        await asyncio.sleep(0.05)
        assert content(file) is None
        setattr(agent, state, not at_first)
        await wait_for_content(file, "10.0.0.2:80\n")

    def new() -> Agent:
        agent = Agent(web=[instance("10.0.0.2")])
        setattr(agent, state, at_first)
        return agent

    play(tmp_path, WEB, story, new)


@pytest.mark.parametrize(
    ("template", "options"),
    [
        ("{{ key('none') }}\n", {}),
        ("{{ nothing }}\n", {}),
        ("{{ service('web')[5].port }}\n", {}),
        (WEB, {"check": "grep nothing %s"}),
    ],
)
def test_file_is_kept_if_rendering_or_the_check_fails(
    tmp_path: Path, template: str, options: dict[str, str]
) -> None:
    (tmp_path / "in").write_text(template)
    (tmp_path / "out").write_text("old")
    job = Job(tmp_path / "in", tmp_path / "out")
    keeper = new_template_runner(Agent(web=[instance("10.0.0.2")]), [job], wait_s=0.0, **options)
    assert not asyncio.run(keeper.run_once())
    assert content(tmp_path / "out") == "old"
    assert {file.name for file in tmp_path.iterdir()} == {"in", "out"}


@pytest.mark.parametrize(("command", "is_well"), [("true", True), ("false", False)])
def test_run_once_reports_whether_the_command_succeeded(
    tmp_path: Path, command: str, is_well: bool
) -> None:
    async def scene() -> bool:
        (tmp_path / "in").write_text(WEB)
        job = Job(tmp_path / "in", tmp_path / "out", command)
        return await new_template_runner(
            Agent(web=[instance("10.0.0.2")]), [job], wait_s=0.0
        ).run_once()

    assert asyncio.run(scene()) is is_well
    assert content(tmp_path / "out") == "10.0.0.2:80\n"


def test_failing_dependency_does_not_block_other_files(tmp_path: Path) -> None:
    class NoKeys(Agent):
        async def get(
            self,
            path: str,
            query: Sequence[tuple[str, str]] = (),
            *,
            timeout_s: float,
            **options: Any,
        ) -> JsonResponse:
            if "/kv/" in path:
                raise RequestRefusedError(500, "No cluster leader")
            await asyncio.sleep(0.05)
            return await super().get(path, query, timeout_s=timeout_s, **options)

    async def scene() -> bool:
        jobs = []
        for name, text in (("a", "{{ key('x') }}"), ("b", WEB)):
            (tmp_path / name).write_text(text)
            jobs.append(Job(tmp_path / name, tmp_path / f"{name}.out"))
        return await new_template_runner(
            NoKeys(web=[instance("10.0.0.2")]), jobs, wait_s=0.0
        ).run_once()

    assert not asyncio.run(scene())
    assert content(tmp_path / "a.out") is None
    assert content(tmp_path / "b.out") == "10.0.0.2:80\n"


def test_404_is_not_treated_as_an_empty_service(tmp_path: Path) -> None:
    (tmp_path / "in").write_text(WEB)
    (tmp_path / "out").write_text("old")
    job = Job(tmp_path / "in", tmp_path / "out")
    assert not asyncio.run(new_template_runner(Agent(), [job], wait_s=0.0).run_once())
    assert content(tmp_path / "out") == "old"


@pytest.mark.parametrize("value", ["a\r\nb", "\ufeffa"])
def test_the_command_runs_only_when_the_file_has_changed(tmp_path: Path, value: str) -> None:
    encoded = base64.b64encode(value.encode()).decode()
    (tmp_path / "in").write_text("{{ key('one') }}")
    job = Job(tmp_path / "in", tmp_path / "out", f"echo >>'{tmp_path}/runs'")
    for _ in range(2):
        agent = Agent(one=[{"Key": "one", "Value": encoded}])
        assert asyncio.run(new_template_runner(agent, [job], wait_s=0.0).run_once())
    assert content(tmp_path / "runs") == "\n"


def test_a_command_for_several_files_runs_once_when_all_are_written(tmp_path: Path) -> None:
    (tmp_path / "in").write_text("text")
    command = f"cat '{tmp_path}/a' '{tmp_path}/b' >>'{tmp_path}/runs'"
    jobs = [Job(tmp_path / "in", tmp_path / name, command) for name in ("a", "b")]
    assert asyncio.run(new_template_runner(Agent(), jobs, wait_s=0.0).run_once())
    assert content(tmp_path / "runs") == "texttext"


def test_only_regular_files_are_written(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "in").write_text("text")
    os.mkfifo(tmp_path / "out")
    pipe = os.pipe()
    for target in tmp_path / "out", Path(f"/dev/fd/{pipe[1]}"):
        job = Job(tmp_path / "in", target)
        assert not asyncio.run(new_template_runner(Agent(), [job], wait_s=0.0).run_once())
        assert f"cannot update {target}: the target is not a regular file" in caplog.text
    for end in pipe:
        os.close(end)


def test_command_can_leave_a_background_process(tmp_path: Path) -> None:
    (tmp_path / "in").write_text("text")
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    job = Job(tmp_path / "in", tmp_path / "out", f"cat '{pipe}' & echo done")
    assert asyncio.run(new_template_runner(Agent(), [job], wait_s=0.0).run_once())
    # Opening fails unless there is a reader. The process exits when the pipe is closed.
    wait_until(
        lambda: os.close(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)) is None,
        what="the program still runs",
    )


def test_keys_have_defaults_and_trees(tmp_path: Path) -> None:
    value = base64.b64encode("ü".encode()).decode()

    async def story(_: Agent, file: Path) -> None:
        await wait_for_content(file, "a ü b=ü c/d=ü ")

    def agent() -> Agent:
        tree = [{"Key": f"app/{key}", "Value": value} for key in ("b", "c/d")]
        return Agent(**{"one": [{"Key": "one", "Value": value}], "": tree})

    template = (
        "{{ key('none', 'a') }} {{ key('one') }} "
        "{% for one in tree('app') %}{{ one.key }}={{ one.value }} {% endfor %}\n"
    )
    play(tmp_path, template, story, agent)


def test_template_can_be_read_from_a_pipe(tmp_path: Path) -> None:
    reads, writes = os.pipe()
    os.write(writes, WEB.encode())
    os.close(writes)
    job = Job(Path(f"/dev/fd/{reads}"), tmp_path / "out")
    keeper = new_template_runner(Agent(web=[instance("10.0.0.2")]), [job], wait_s=0.0)
    os.close(reads)
    assert asyncio.run(keeper.run_once())
    assert content(tmp_path / "out") == "10.0.0.2:80\n"


def test_go_template_is_rejected_with_a_hint(tmp_path: Path) -> None:
    async def story(_: Agent, __: Path) -> None:
        """Never reached."""

    with pytest.raises(TemplateError, match="consul-template"):
        play(tmp_path, '{{ range service "web" }}{{ .Address }}{{ end }}', story)


def test_jinja_variables_named_like_go_functions_are_accepted(tmp_path: Path) -> None:
    async def story(_: Agent, file: Path) -> None:
        await wait_for_content(file, "a")

    play(tmp_path, "{% for key in ['a'] %}{{ key or 'b' }}{% endfor %}", story)


@given(st.text(), st.text())
def test_safe_names_are_safe_and_differ_where_names_do(one: str, other: str) -> None:
    assert safe_name(one).isascii()
    assert not {*" \t\r\n;#'\"{}$\\"} & {*safe_name(one)}
    assert (safe_name(one) == safe_name(other)) == (one == other)


@pytest.mark.parametrize("failing", ["command", "check"])
async def test_failed_command_or_check_is_retried_without_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    monkeypatch.setattr(backoff, "RETRY_S_MIN", 0.01)
    (tmp_path / "in").write_text("text")
    fails_once = f"! mkdir '{tmp_path}/tried' 2>/dev/null"
    steps = {"command": "true", "check": "true", failing: fails_once}
    reload = f"{steps['command']} && cp '{tmp_path}/out' '{tmp_path}/loaded'"
    job = Job(tmp_path / "in", tmp_path / "out", reload)
    task = asyncio.create_task(
        new_template_runner(Agent(), [job], wait_s=0.0, check=steps["check"]).run()
    )
    await wait_for_content(tmp_path / "loaded", "text")
    await until(lambda: not (tmp_path / ".out.pending").exists())
    task.cancel()


def test_next_run_repeats_a_failed_command_until_it_succeeds(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "in").write_text("text")
    command = f"echo >>'{tmp_path}/runs'; ! mkdir '{tmp_path}/tried' # http://u:hunter2@lb/"
    job = Job(tmp_path / "in", tmp_path / "out", command)
    results = [
        asyncio.run(new_template_runner(Agent(), [job], wait_s=0.0).run_once()) for _ in range(3)
    ]
    assert results == [False, True, True]
    assert content(tmp_path / "runs") == "\n\n"
    assert "http://***@lb/: exit status 1" in caplog.text


def test_missing_directory_is_created_and_a_mount_point_is_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = Job(tmp_path / "in", tmp_path / "a" / "b" / "out")
    for text in "a long text", "short":
        job.source.write_text(text)
        assert asyncio.run(new_template_runner(Agent(), [job], wait_s=0.0).run_once())
        assert content(job.target) == text
        monkeypatch.setattr(os, "replace", Mock(side_effect=OSError(errno.EBUSY, "busy")))


async def test_keys_are_fetched_in_batches_that_do_not_hold_up_services(tmp_path: Path) -> None:
    requested, responds = [], asyncio.Event()

    class SlowKeys(Agent):
        async def get(self, path: str, *query: Any, **options: Any) -> JsonResponse:
            if "/kv/" in path:
                requested.append(path)
                await responds.wait()
            return await super().get(path, *query, **options)

    (tmp_path / "a").write_text("{% for n in range(300) %}{{ key('k' ~ n, 'x') }}{% endfor %}")
    (tmp_path / "b").write_text(WEB)
    jobs = [Job(tmp_path / name, tmp_path / f"{name}.out") for name in "ab"]
    task = asyncio.create_task(new_template_runner(SlowKeys(web=[]), jobs, wait_s=0.0).run_once())
    await wait_for_content(tmp_path / "b.out", "")
    assert len(requested) == KEY_REQUESTS_MAX
    responds.set()
    assert await task
    assert content(tmp_path / "a.out") == "x" * 300


async def test_keys_are_read_singly_if_acls_forbid_listing_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class NoListing(Agent):
        async def get(self, path: str, *query: Any, **options: Any) -> JsonResponse:
            if path.endswith("/"):
                raise RequestRefusedError(403, "Permission denied")
            return await super().get(path, *query, **options)

    monkeypatch.setattr("svcmesh.integrations.templates.keys.SINGLE_KEYS_MAX", 0)
    job = Job(tmp_path / "in", tmp_path / "out")
    job.source.write_text("{{ key('app/one', 'default') }}")
    assert await new_template_runner(
        NoListing(one=[{"Value": "eA=="}]), [job], wait_s=0.0
    ).run_once()
    assert content(job.target) == "x"


def test_go_syntax_in_raw_blocks_and_comments_is_accepted(tmp_path: Path) -> None:
    go = "{{ range .Alerts }}{{ .Status }}{{ end }}"

    async def story(_: Agent, file: Path) -> None:
        await wait_for_content(file, go)

    play(tmp_path, '{# was: {{ key "a" }} #}{% raw %}' + go + "{% endraw %}", story)


@pytest.mark.parametrize(("changes", "rendered_s"), [(1, 3), (4, 6), (20, 10)])
def test_rendering_waits_for_a_quiet_period_up_to_the_maximum(tmp_path, changes, rendered_s):
    async def scene() -> None:
        (tmp_path / "in").write_text(WEB)
        agent, target = Agent(web=[instance("10.0.0.2")]), tmp_path / "out"
        runner = new_template_runner(
            agent, [Job(tmp_path / "in", target)], wait_s=2.5, wait_s_max=9.5
        )
        running = asyncio.create_task(runner.run())
        await asyncio.sleep(20)
        for second in range(rendered_s):
            assert content(target) == "10.0.0.2:80\n"
            if second < changes:
                agent.say("web", [instance("10.0.0.3", 81 + second)])
            await asyncio.sleep(1)
        assert content(target).startswith("10.0.0.3")
        running.cancel()

    virtual.run(scene())


@virtual.in_virtual_time
async def test_each_change_to_a_possibly_hidden_result_is_logged(tmp_path, caplog):
    agent, job = Agent(web=[], db=[]), Job(tmp_path / "in", tmp_path / "out")
    agent.filtering = AclFiltering.POSSIBLE
    job.source.write_text("{{ service('web') | length }} {{ service('db') | length }}")
    running = asyncio.create_task(new_template_runner(agent, [job], wait_s=0).run())
    for web, warnings in ([], 1), ([instance("10.0.0.2")], 1), ([], 2), ([], 2):
        agent.say("web", web)
        await asyncio.sleep(5)
        assert content(job.target) == f"{len(web)} 0"
        assert caplog.text.count("no token is set") == warnings
    running.cancel()
