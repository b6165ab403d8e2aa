"""Sockets that pass from one process to the next. `test_package_restarts.py` uses real systemd."""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from svcmesh.dns import sockets as dns_sockets
from svcmesh.lib import kept_sockets, service_manager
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
    for variable in "SYSTEMD_EXEC_PID", "WATCHDOG_PID":
        monkeypatch.delenv(variable, raising=False)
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


@pytest.mark.parametrize("variable", ["SYSTEMD_EXEC_PID", "WATCHDOG_PID"])
def test_only_the_process_that_systemd_started_stores_sockets(
    manager: Manager, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv(variable, str(os.getppid()))
    manager.run("a")
    assert manager.stored_names() == []
    monkeypatch.setenv(variable, str(os.getpid()))
    manager.run("a")
    assert manager.stored_names() == ["a"]


def test_sockets_that_were_passed_to_a_wrapper_are_removed_from_the_store(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager.run("a")
    monkeypatch.setenv("LISTEN_PID", str(os.getppid()))
    monkeypatch.setenv("LISTEN_FDNAMES", "a")
    KeptSockets().inherit()
    assert manager.stored_names() == []


def test_kept_dns_socket_gets_the_receive_buffer_of_a_new_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    option, kept = (socket.SOL_SOCKET, socket.SO_RCVBUF), KeptSockets()
    monkeypatch.setattr(dns_sockets, "KEPT_SOCKETS", kept)
    name = socket_name(socket.SOCK_DGRAM, "127.0.0.1", 0, is_dual=False)
    with socket.socket(type=socket.SOCK_DGRAM) as old:
        old.setsockopt(*option, 4096)
        kept.keep_only([name])
        kept.hold(name, lambda: old)
        take = partial(dns_sockets.take_dns_socket, ("127.0.0.1", 0), old.type, is_dual=False)
        with take(), take() as new:
            assert old.getsockopt(*option) == new.getsockopt(*option)


def holding(*names: str) -> tuple[KeptSockets, list[socket.socket]]:
    kept, socks = KeptSockets(), [bind() for _ in names]
    kept.keep_only(names)
    for name, sock in zip(names, socks, strict=True):
        kept.hold(name, lambda sock=sock: sock)
    return kept, socks


def test_socket_survives_exec_but_is_hidden_from_other_child_processes(manager: Manager) -> None:
    before, (sock,) = holding("a")
    before.pass_to_exec()
    assert sock.get_inheritable()
    address, after = sock.getsockname(), KeptSockets()
    fd = sock.detach()
    after.inherit()
    assert not os.get_inheritable(fd)
    after.keep_only(["a"])
    with after.take("a", pytest.fail) as taken:
        assert (taken.getsockname(), taken.getblocking()) == (address, False)
    after.release()
    after.pass_to_exec()
    assert EXEC_VARIABLE not in os.environ


def test_sockets_from_systemd_are_adopted_by_name_and_other_descriptors_are_skipped(
    manager: Manager, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    kept = KeptSockets()
    with bind() as sock, (tmp_path / "file").open("w") as file:
        monkeypatch.setattr(kept_sockets, "_FIRST_FD", os.dup(sock.fileno()))
        monkeypatch.setenv("LISTEN_PID", str(os.getpid()))
        monkeypatch.setenv("LISTEN_FDNAMES", "a")
        monkeypatch.setenv(EXEC_VARIABLE, f"{os.getpid()}:{file.fileno()}=b")
        kept.inherit()
        kept.keep_only(["a", "b"])
        with kept.take("a", pytest.fail) as a, kept.take("b", bind) as b:
            assert a.getsockname() == sock.getsockname() != b.getsockname()
    kept.release()


def test_process_that_was_passed_nothing_adopts_nothing_and_counts_no_start(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LISTEN_PID", str(os.getpid()))
    with bind() as sock:
        monkeypatch.setattr(kept_sockets, "_FIRST_FD", sock.fileno())
        kept = KeptSockets()
        kept.inherit()
    assert (kept.are_held, kept.notifications_after_start()) == (False, [])
    assert manager.stored_names() == []


def test_process_behind_a_wrapper_counts_no_start(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager.run("a")
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getppid()))
    manager.run("a", succeeds=False)
    assert manager.stored_names() == ["a"]


def test_only_a_wanted_socket_is_held_and_only_its_first_user_gets_it(manager: Manager) -> None:
    kept, (sock,) = holding("a")
    kept.hold("a", pytest.fail)
    kept.hold("b", pytest.fail)
    with kept.take("a", pytest.fail) as first, kept.take("a", bind) as second:
        assert first.getsockname() == sock.getsockname() != second.getsockname()
    assert kept.are_held
    kept.release()


@pytest.mark.parametrize("service_manager_is", ["running", "absent", "unreachable"])
def test_discarded_and_released_sockets_are_closed(
    manager: Manager, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, service_manager_is: str
) -> None:
    if service_manager_is == "absent":
        monkeypatch.delenv(service_manager.VARIABLE)
    elif service_manager_is == "unreachable":
        (tmp_path / "notify").unlink()
    kept, socks = holding("a", "b")
    kept.discard("unknown")
    kept.keep_only(["b"])
    assert [sock.fileno() < 0 for sock in socks] == [True, False]
    kept.release()
    kept.hold("b", pytest.fail)
    assert (socks[1].fileno(), kept.are_held) == (-1, False)
