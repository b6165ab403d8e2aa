"""Tests for the snapshot agent's loop. `tests/interop` runs it against a real server."""

import asyncio
import threading
from pathlib import Path

import pytest

from cli.client import Client
from cli.commands.snapshot import agent as snapshot_agent
from cli.commands.snapshot.backup_directory import BackupDirectory
from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.net.api_connection import ApiConnection
from tests.cli.backups import back_up, files, write_snapshot
from tests.cli.conftest import Run, StubApi
from tests.support.patience import DEADLINE_S, until
from tests.support.task_limit import at_task_limit


def test_failed_command_is_retried_with_the_same_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = []

    def save(client, name):
        Path(name).touch()
        saved.append(name)
        return 1

    monkeypatch.setattr(snapshot_agent, "RETRY_S", 0.0)
    monkeypatch.setattr(snapshot_agent, "save_archive", save)
    attempts = tmp_path / "attempts"
    command = ["sh", "-c", f'echo "$0" >>"{attempts}"; [ $(wc -l <"{attempts}") = 3 ]']
    directory = BackupDirectory(tmp_path, lock_key="lock", writer="host")
    job = snapshot_agent.Job(directory, interval_s=3600, retained=2, command=command)

    statuses = []

    async def report(text: str, is_passing: bool) -> None:
        statuses.append(is_passing)

    async def run() -> None:
        lost = asyncio.Event()
        saving = asyncio.create_task(
            snapshot_agent.save_periodically(job, Client(ApiConnection()), lost, report)
        )
        async with asyncio.timeout(30):
            while len(statuses) < 4:  # noqa: ASYNC110  # polled
                await asyncio.sleep(0.01)
            lost.set()
            await saving

    asyncio.run(run())
    assert attempts.read_text().splitlines() == saved * 3
    assert statuses == [True, False, False, True]


def test_hanging_command_fails_the_check_and_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_agent, "OVERDUE_S_MIN", 0.05)
    monkeypatch.setattr(snapshot_agent, "COMMAND_TIMEOUT_S", 0.2)
    monkeypatch.setattr(snapshot_agent, "save_archive", lambda _, name: Path(name).touch())
    directory = BackupDirectory(tmp_path, lock_key="lock", writer="host")
    job = snapshot_agent.Job(directory, 0.01, retained=2, command=["sh", "-c", "exec sleep 600"])
    lost, failures = asyncio.Event(), []

    async def report(text: str, is_passing: bool) -> None:
        if not is_passing:
            failures.append(text)
        if "killed" in text:
            lost.set()

    saving = snapshot_agent.save_periodically(job, Client(ApiConnection()), lost, report)
    asyncio.run(asyncio.wait_for(saving, 30))
    assert "has taken more than 0.05 s" in failures[0]
    assert failures[1] == "Error running sh: killed after 0.2 s"


async def test_backup_is_discarded_if_the_snapshot_agent_stops_while_saving_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, may_finish = threading.Event(), threading.Event()

    def save(client, name):
        started.set()
        may_finish.wait(DEADLINE_S)
        write_snapshot(name)

    monkeypatch.setattr(snapshot_agent, "save_archive", save)
    previous = back_up(tmp_path, 1)
    directory = BackupDirectory(tmp_path, lock_key="lock", writer="host")
    job = snapshot_agent.Job(directory, 0.01, retained=1, command=[])
    saving = asyncio.create_task(
        snapshot_agent.save_periodically(job, Client(ApiConnection()), asyncio.Event())
    )
    await until(started.is_set)
    await cancel_and_wait([saving])
    may_finish.set()
    await asyncio.get_running_loop().shutdown_default_executor()
    assert files(tmp_path) == {previous}
    assert directory.last_backup().file == previous


@pytest.mark.parametrize(
    ("flags", "service"), [([], "svcmesh-snapshot"), (["-service=a"], "a"), (["-service="], "")]
)
def test_empty_service_flag_registers_no_service(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: list[str], service: str
) -> None:
    services = []

    async def record(_job, _key, name, _access):
        services.append(name)

    monkeypatch.setattr(snapshot_agent, "_run", record)
    run("snapshot", "agent", f"-local-path={tmp_path}", *flags)
    assert services == [service]


def test_lock_key_loses_one_leading_slash(
    run: Run, api: StubApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = []

    async def record(_job, key, *_):
        keys.append(key)

    monkeypatch.setattr(snapshot_agent, "_run", record)
    run("snapshot", "agent", f"-local-path={tmp_path}", "-lock-key=/backups/lock")
    assert keys == ["backups/lock"]


async def test_backup_is_saved_once_after_attempts_that_could_start_no_thread(
    tmp_path, monkeypatch
):
    saved, lost = [], asyncio.Event()
    monkeypatch.setattr(snapshot_agent, "RETRY_S", 0.01)
    monkeypatch.setattr(
        snapshot_agent, "save_archive", lambda _, name: saved.append(write_snapshot(name))
    )
    directory = BackupDirectory(tmp_path, lock_key="lock", writer="host")
    job = snapshot_agent.Job(directory, interval_s=3600, retained=2, command=[])
    with at_task_limit() as start:
        saving = asyncio.create_task(
            snapshot_agent.save_periodically(job, Client(ApiConnection()), lost)
        )
        await until(lambda: start.call_count > 2 or saving.done())
    await until(lambda: directory.last_backup() or saving.done())
    lost.set()
    await saving
    assert len(saved) == 1
