"""The commands sent to a running HAProxy, and the changes that require a reload."""

import asyncio
import socket
from pathlib import Path

import pytest

from svcmesh.integrations.templates.haproxy import HaproxyError, RunningHaproxy

ONE = "backend web\n    server a 10.0.0.1:80 check\n"


class Haproxy:
    """A fake admin socket that records commands and rejects server deletions."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        self.commands: list[str] = []
        self.refusal = b"Server still has connections attached to it, cannot remove it.\n"

    async def start(self) -> asyncio.Server:
        return await asyncio.start_unix_server(self._answer, self.socket)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        command = (await reader.readline()).decode().strip()
        self.commands.append(command)
        writer.write(self.refusal * command.startswith("del"))
        writer.write(b"New server registered.\n" * command.startswith("add server web/0"))
        writer.close()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        # Removing and adding the server would leave the backend without it in between.
        (ONE, ONE.replace("check", "check backup")),
        (f'{ONE} http-request set-header a "#1"\n', f'{ONE} http-request set-header a "#2"\n'),
        (ONE, f"{ONE}    server b;c 10.0.0.1:80\n"),
    ],
)
def test_unsafe_change_requires_a_reload(tmp_path: Path, old: str, new: str) -> None:
    async def scene() -> list[str]:
        haproxy = Haproxy(tmp_path / "socket")
        async with await haproxy.start():
            with pytest.raises(HaproxyError):
                await RunningHaproxy(haproxy.socket).apply(old, new)
        return haproxy.commands

    assert asyncio.run(scene()) == []


def test_socket_timeout_requires_a_reload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("svcmesh.integrations.templates.haproxy.ANSWER_S", 0.01)

    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / "socket"))
        silent.listen()
        with pytest.raises(HaproxyError, match="timed out"):
            asyncio.run(RunningHaproxy(tmp_path / "socket").apply(ONE, "backend web\n"))


async def test_server_restored_by_a_reload_is_not_shut_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("svcmesh.integrations.templates.haproxy.DRAIN_S", 0.1)
    haproxy = Haproxy(tmp_path / "socket")
    async with await haproxy.start():
        subject = RunningHaproxy(haproxy.socket)
        await subject.apply(ONE, "backend web\n")
        haproxy.refusal = b"Only servers in maintenance mode can be deleted.\n"
        async with asyncio.timeout(4):
            await subject.drained()
        assert not any(command.startswith("shutdown") for command in haproxy.commands)


async def test_draining_server_that_returns_is_enabled_immediately(tmp_path: Path) -> None:
    haproxy = Haproxy(tmp_path / "socket")
    async with await haproxy.start():
        subject = RunningHaproxy(haproxy.socket)
        await subject.apply(ONE, "backend web\n")
        await subject.apply("backend web\n", ONE)
        await subject.drained()
    states = [f"set server web/a state {state}" for state in ("maint", "ready")]
    assert haproxy.commands == states


async def test_weights_change_without_a_reload_and_rise_before_a_server_is_added(
    tmp_path: Path,
) -> None:
    haproxy = Haproxy(tmp_path / "socket")
    split = "backend web\n server 0 10.0.0.2:80 weight 1\n server a 10.0.0.1:80 weight 19 check\n"
    async with await haproxy.start():
        subject = RunningHaproxy(haproxy.socket)
        await subject.apply(ONE, split)
        await subject.apply(split, split.replace("weight 19 ", ""))
    assert haproxy.commands == [
        "set server web/a weight 19",
        "add server web/0 10.0.0.2:80 weight 1",
        "set server web/0 state ready",
        "set server web/a weight 1",
    ]


def test_rejected_command_does_not_block_other_changes(tmp_path: Path) -> None:
    async def scene() -> None:
        haproxy = Haproxy(tmp_path / "socket")
        async with await haproxy.start():
            with pytest.raises(HaproxyError, match="add server web/b"):
                await RunningHaproxy(haproxy.socket).apply(ONE, ONE.replace("server a", "server b"))
        assert haproxy.commands[-1] == "set server web/a state maint"

    asyncio.run(scene())
