"""Readiness and watchdog notifications to the service manager."""

import asyncio
import socket
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from svcmesh.agent.agent import Agent
from svcmesh.agent.host import notify
from svcmesh.agent.membership.joining import Joining
from svcmesh.config import load_config
from svcmesh.dns import server as dns_server
from svcmesh.dns.readiness import DnsReadiness
from svcmesh.lib.disk.data_dir import DataDir
from tests.support.networks import OWN_ADDRESS
from tests.support.patience import until


@pytest.mark.parametrize("is_abstract", [False, True])
def test_ready_is_sent_once_the_agent_is_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_abstract: bool
) -> None:
    path = f"@{tmp_path}" if is_abstract else str(tmp_path / "notify")
    monkeypatch.setenv(notify.VARIABLE, path)
    monkeypatch.setattr(notify, "POLL_S", 0)
    answers = iter([False, False, True])
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path.replace("@", "\0", 1))
        asyncio.run(notify.notify_service_manager(answers.__next__))
        assert manager.recv(64) == b"READY=1"
    assert list(answers) == []


@pytest.mark.parametrize("outcome", ["DNS becomes ready", "the wait times out"])
async def test_agent_reports_readiness_only_after_waiting_for_dns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, outcome: str
) -> None:
    path = str(tmp_path / "notify")
    monkeypatch.setenv(notify.VARIABLE, path)
    monkeypatch.setattr(notify, "POLL_S", 0.001)
    monkeypatch.setattr(dns_server, "WARM_UP_S_MAX", 3600.0)
    has_searched, is_dns_ready = Mock(return_value=False), Mock(return_value=False)
    monkeypatch.setattr(Joining, "has_searched", has_searched)
    monkeypatch.setattr(DnsReadiness, "is_ready", is_dns_ready)
    flags = {"dev": True, "node": "n1", "bind": OWN_ADDRESS, "client": OWN_ADDRESS}
    agent = Agent(load_config(flags, []), DataDir(None))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.setblocking(False)
        manager.bind(path)
        try:
            await agent.start()
            await until(lambda: has_searched.call_count > 10)
            assert not is_dns_ready.called, "the wait for DNS starts after peer discovery"
            has_searched.return_value = True
            await until(lambda: is_dns_ready.call_count > 3)
            with pytest.raises(BlockingIOError):
                manager.recv(64)
            if outcome == "DNS becomes ready":
                is_dns_ready.return_value = True
            else:
                monkeypatch.setattr(dns_server, "WARM_UP_S_MAX", 0.0)
            assert await asyncio.get_running_loop().sock_recv(manager, 64) == b"READY=1"
        finally:
            await agent.close()


def test_readiness_is_not_checked_without_a_service_manager(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv(notify.VARIABLE, raising=False)
    calls: list[bool] = []
    asyncio.run(notify.notify_service_manager(lambda: bool(calls.append(True)) or True))
    assert calls == []


@pytest.mark.parametrize("is_busy", [True, False])
def test_notification_is_retried_while_the_manager_is_busy_or_absent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_busy: bool
) -> None:
    path = str(tmp_path / "notify")
    monkeypatch.setenv(notify.VARIABLE, path)
    monkeypatch.setattr(notify, "POLL_S", 0.001)

    async def scene(manager: socket.socket, others: socket.socket) -> list[bytes]:
        if is_busy:
            manager.bind(path)
            with suppress(BlockingIOError):
                while True:
                    others.sendto(b"STATUS=", path)
        notifying = asyncio.create_task(notify.notify_service_manager(lambda: True))
        await asyncio.sleep(0.01)
        assert not notifying.done()
        if not is_busy:
            manager.bind(path)
        loop = asyncio.get_running_loop()
        received = [b""]
        while received[-1] != b"READY=1":
            received.append(await loop.sock_recv(manager, 64))
        await notifying
        return received

    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as others,
    ):
        manager.setblocking(False)
        others.setblocking(False)
        assert asyncio.run(scene(manager, others)).count(b"READY=1") == 1


def test_watchdog_pings_follow_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(notify.VARIABLE, str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "20000")

    async def listen(manager: socket.socket) -> list[bytes]:
        notifying = asyncio.create_task(notify.notify_service_manager(lambda: True))
        loop = asyncio.get_running_loop()
        received = [await loop.sock_recv(manager, 64) for _ in range(4)]
        notifying.cancel()
        return received

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        assert asyncio.run(listen(manager)) == [b"READY=1", *[b"WATCHDOG=1"] * 3]


@pytest.mark.parametrize(
    ("environment", "every_s"),
    [
        ({}, None),
        ({"WATCHDOG_USEC": "30000000"}, 15.0),
        ({"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": "1"}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
    ],
)
def test_watchdog_interval_is_read_from_the_environment(
    environment: dict[str, str], every_s: float | None
) -> None:
    assert notify.watchdog_s(environment) == every_s


@pytest.mark.parametrize(
    ("state", "is_shutdown"),
    [("stopping", True), ("degraded", False), ("unknown", None), ("", None)],
)
def test_host_shutdown_is_distinguished_from_an_agent_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, is_shutdown: bool | None
) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f"#!/bin/sh\necho {state}\n")
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    assert asyncio.run(notify.is_host_shutting_down()) is None
    monkeypatch.setenv(notify.VARIABLE, "/run/notify")
    monkeypatch.setattr(notify, "SYSTEMCTL_TIMEOUT_S", 60.0)
    assert asyncio.run(notify.is_host_shutting_down()) is is_shutdown
