"""The fallbacks for macOS and Windows that Linux can run."""

import errno

from svcmesh.lib import system
from svcmesh.lib.golang.formats import os_reason


def test_pread_on_windows_keeps_the_position(tmp_path, monkeypatch):
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    (tmp_path / "file").write_bytes(b"0123456789")
    with (tmp_path / "file").open("rb", buffering=0) as file:
        file.seek(1)
        assert system.pread(file.fileno(), 3, 5) == b"567"
        assert file.read(2) == b"12"


def test_winsock_errors_are_described():
    assert os_reason(ConnectionRefusedError(10061, "No connection")) == "connection refused"
    assert os_reason(OSError(10065, "The host is unreachable.")) == "the host is unreachable"


def test_open_descriptors_are_counted_when_none_is_left(monkeypatch):
    def fail(_directory):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(system.os, "listdir", fail)
        assert system.open_descriptor_count() == system.descriptor_limit()
