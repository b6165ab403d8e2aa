"""Sockets that pass from one process to the next. `test_package_restarts.py` uses real systemd."""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from svcmesh.lib import service_manager
from svcmesh.lib.kept_sockets import EXEC_VARIABLE, FAILED_STARTS_MAX, KeptSockets, socket_name
from svcmesh.lib.service_manager import send_notification


def bind() -> socket.socket:
    return socket.create_server(("127.0.0.1", 0))


class Manager:
    """Stores descriptors as systemd does. Each `KeptSockets` stands for one process."""

    def __init__(self, notifications: socket.socket) -> None:
        self._notifications, self._stored = notifications, list[tuple[str, int]]()

    def stored_names(self) -> list[str]:
        with suppress(BlockingIOError):
            while True:
                text, fds, _, _ = socket.recv_fds(self._notifications, 4096, 1)
                fields = dict(line.split("=") for line in text.decode().splitlines())
                for name, fd in [*self._stored]:
                    is_same = fds and os.path.sameopenfile(fd, fds[0])
                    if is_same or (name == fields["FDNAME"] and "FDSTOREREMOVE" in fields):
                        self._stored.remove((name, fd))
                        os.close(fd)
                self._stored += [(fields["FDNAME"], fd) for fd in fds]
        return [name for name, _ in self._stored]

    def run(self, name: str, *, succeeds: bool = True) -> int:
        """Run a process that listens on the socket `name`, and return that socket's port."""
        self.stored_names()
        # systemd's own variables name fixed descriptor numbers, which a test cannot use.
        entries = (f"{os.dup(fd)}={name}" for name, fd in self._stored)
        os.environ[EXEC_VARIABLE] = ":".join([str(os.getpid()), *entries])
        kept = KeptSockets()
        kept.inherit()
        kept.keep_only([name])
        with kept.take(name, bind) as sock:
            port = sock.getsockname()[1]
        for notification in kept.notifications_after_start() if succeeds else ():
            send_notification(notification, timeout_s=0)
        kept.release()
        self.stored_names()
        return port


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Manager]:
    monkeypatch.setenv(service_manager.VARIABLE, str(tmp_path / "notify"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(str(tmp_path / "notify"))
        notifications.setblocking(False)
        manager = Manager(notifications)
        yield manager
        for _, fd in manager._stored:
            os.close(fd)


def test_socket_is_kept_until_its_address_changes(manager: Manager) -> None:
    assert manager.run("a") == manager.run("a")
    assert manager.stored_names() == ["a"]
    manager.run("b")
    assert manager.stored_names() == ["b"]


def test_socket_closes_only_after_failed_starts_in_a_row(manager: Manager) -> None:
    port = manager.run("a")
    for _ in range(2):
        for _ in range(FAILED_STARTS_MAX - 1):
            manager.run("a", succeeds=False)
        assert manager.run("a") == port
    for _ in range(FAILED_STARTS_MAX):
        assert manager.run("a", succeeds=False) == port
    assert manager.stored_names() == []
    manager.run("a", succeeds=False)
    assert manager.stored_names() == []


def test_descriptors_for_another_process_are_ignored_and_hidden_from_children(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with bind() as sock:
        variables = {"LISTEN_PID": "1", "LISTEN_FDS": "1", "LISTEN_FDNAMES": "a"}
        variables[EXEC_VARIABLE] = f"1:{sock.fileno()}=a"
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        kept = KeptSockets()
        kept.inherit()
    assert not kept.are_held
    assert variables.keys().isdisjoint(os.environ)


def test_names_stay_the_same_between_releases() -> None:
    assert socket_name(socket.SOCK_DGRAM, "127.0.0.1", 53, is_dual=False) == "udp-127.0.0.1-53"
    assert socket_name(socket.SOCK_STREAM, "::", 8500, is_dual=True) == "tcp-__-8500-dual"
