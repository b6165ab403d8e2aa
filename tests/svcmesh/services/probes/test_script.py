"""Script checks: exit codes, output and timeouts."""

import asyncio
import os
import signal
import sys
from pathlib import Path

import pytest

from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.script import ScriptProbe
from tests.interop.processes import wait_until
from tests.support.pipes import LivenessPipe
from tests.svcmesh.services.probes.probing import probe, run

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc, timeout and setsid")


@pytest.mark.parametrize(
    ("script", "status", "output"),
    [
        ("echo out; echo err >&2", "passing", "out\nerr\n"),
        ("echo so so; exit 1", "warning", "so so\n"),
        ("echo bad; exit 2", "critical", "bad\n"),
        ("kill -9 $$", "critical", ""),
        ("printf '\\377ok'", "passing", "\ufffdok"),
        ("yes | head -c 9000", "passing", "Captured 100 of 9000 bytes\n...\n" + "y\n" * 50),
    ],
)
def test_script_check_status_follows_the_exit_code(script: str, status: str, output: str) -> None:
    async def scenario() -> None:
        result = await probe(ScriptProbe(("/bin/sh", "-c", script)), output_bytes_max=100)
        assert (result.status, result.output) == (status, output)

    run(scenario())


def test_missing_command_is_critical_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    # An unreadable directory in PATH would cause a different error.
    monkeypatch.setenv("PATH", "/usr/bin:/bin")

    async def scenario() -> None:
        # Consul's output.
        result = await probe(ScriptProbe(("/nonexistent", "x")))
        assert result.output == "fork/exec /nonexistent: no such file or directory"
        result = await probe(ScriptProbe(("echo hi",)))
        assert result.output == 'exec: "echo hi": executable file not found in $PATH'
        result = await probe(ScriptProbe(("a\0b",)))
        assert result.status == "critical"

    run(scenario())


def test_script_blocked_by_the_sandbox_gets_a_hint(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("SVCMESH_SANDBOX", "/usr/share/loosen.conf")

    async def scenario() -> None:
        script = "echo ping: Operation not permitted; exit $0"
        stopped = await probe(ScriptProbe(("/bin/sh", "-c", script, "2")))
        assert stopped.output.endswith("if that is why, see /usr/share/loosen.conf)")
        passing = await probe(ScriptProbe(("/bin/sh", "-c", script, "0")))
        assert passing.output == "ping: Operation not permitted\n"
        silent = await probe(ScriptProbe(("/bin/sh", "-c", "exit 2")))
        assert silent.output.startswith("(the agent's systemd sandbox hides")
        hidden = await probe(ScriptProbe(("/home/absent/check",)))
        assert hidden.output.endswith("see /usr/share/loosen.conf)")

    run(scenario())


def test_timed_out_script_is_killed_with_its_children(tmp_path: Path) -> None:
    async def scenario(pipe: Path) -> None:
        script = f"sleep 600 >'{pipe}' & wait"
        result = await probe(ScriptProbe(("/bin/sh", "-c", script)), timeout_s=0.3)
        assert (result.status, result.output) == ("critical", "Timed out (300ms) running check")

    with LivenessPipe(tmp_path / "pipe") as pipe:
        run(scenario(pipe.path))
        wait_until(lambda: not pipe.is_held, what="the child is gone")


async def test_script_with_crlf_line_endings_gets_a_clear_error(tmp_path: Path) -> None:
    script = tmp_path / "check"
    script.write_bytes(b"#!/usr/bin/env sh\r\nexit 0\r\n")
    script.chmod(0o755)
    assert "Windows (CRLF) line endings" in (await probe(ScriptProbe((str(script),)))).output


async def test_timed_out_script_keeps_the_end_of_its_output() -> None:
    script = ScriptProbe(("/bin/sh", "-c", "echo connecting to db; exec sleep 600"))
    for timeout_s in (0.2, 2, 20):  # A busy machine may need longer to start the shell.
        result = await probe(script, timeout_s=timeout_s, output_bytes_max=6)
        if "\n" in result.output:
            break
    assert result.status == "critical"
    assert result.output.endswith("s) running check\n\nto db\n")


async def run_shell(script, dialer, timeout_s=30):
    check = CheckDefinition("c", "c", ScriptProbe(("/bin/sh", "-c", script)), timeout_s=timeout_s)
    return await run_probe(check, dialer, output_bytes_max=4096)


async def interrupt(script, dialer, pipe):
    """Cancel a run, as its timeout would, once it has opened `pipe`."""
    task = asyncio.create_task(run_shell(script, dialer))
    await asyncio.to_thread(wait_until, lambda: pipe.is_held, what="the command runs")
    await cancel_and_wait([task])


@on_linux
@pytest.mark.parametrize(
    "wrapper", ["timeout 600 {}; :", "setsid timeout 600 {}; :", "(timeout 600 {} &); sleep 600"]
)
def test_commands_that_left_the_process_group_are_killed_too(tmp_path, monkeypatch, wrapper):
    monkeypatch.chdir(tmp_path)
    script = wrapper.format("sh -c 'sleep 600 >pipe' >/dev/null 2>&1")
    with LivenessPipe(tmp_path / "pipe") as pipe:
        run(interrupt(script, Dialer(), pipe))
        wait_until(lambda: not pipe.is_held, what="the command is gone")


@on_linux
async def test_no_run_starts_while_a_leftover_process_holds_the_output(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    daemon = "(setsid sh -c 'echo $$ >pid; exec sleep 600' &); until [ -s pid ]; do :; done"
    script, dialer = f"[ -e pid ] && exit; {daemon}; sleep 600 >pipe", Dialer()
    with LivenessPipe(tmp_path / "pipe") as pipe:
        await interrupt(script, dialer, pipe)
    try:
        blocked = await run_shell(script, dialer, timeout_s=0.1)
        assert (await run_shell("true", dialer)).status == "passing"
    finally:
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    recovered = await run_shell(script, dialer)
    assert blocked.status == "critical"
    assert "earlier run could not be killed" in blocked.output
    assert (recovered.status, recovered.output, dialer.commands) == ("passing", "", {})


async def test_background_process_of_a_successful_run_survives(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    dialer = Dialer()
    with LivenessPipe(tmp_path / "pipe") as pipe:
        started = await run_shell("sleep 600 >pipe 2>&1 & echo $!", dialer)
        await run_shell("sleep 600", dialer, timeout_s=0.1)
        assert pipe.is_held
        os.kill(int(started.output), signal.SIGKILL)
