"""Files are replaced atomically and durably, and get the intended permissions."""

import errno
import os
import stat
from unittest.mock import Mock

import pytest

from svcmesh.lib.disk import durable
from svcmesh.lib.disk.durable import (
    is_out_of_space,
    make_directory,
    publish_file,
    replace_file,
    write_all,
)
from tests.svcmesh.lib.disk.faults import (
    disk_full_error,
    disks_failing_at_each_step,
    reporting_failure,
)
from tests.svcmesh.lib.disk.power_loss import after_power_losses, closing_every_file_in

each_replacement = pytest.mark.parametrize(
    "replace",
    [
        lambda path: replace_file(path, b"new"),
        lambda path: replace_file(path, iter([b"n", b"ew"])),
        lambda path: publish_file(path, b"new", new_mode=0o644),
    ],
    ids=["bytes", "chunks", "published"],
)


@pytest.fixture(autouse=True)
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def path(tmp_path):
    (tmp_path / "file").write_bytes(b"old")
    return tmp_path / "file"


def mode_of(path):
    return stat.S_IMODE(os.stat(path).st_mode)


@each_replacement
def test_power_loss_leaves_the_old_or_the_new_content(path, replace):
    path.with_name("file.tmp").write_bytes(b"left by an earlier crash")
    with closing_every_file_in(path.parent):
        outcomes = after_power_losses(
            path.parent, lambda: replace(path), lambda copy: (copy / "file").read_bytes()
        )
    assert outcomes == ({b"old", b"new"}, {b"new"})


@each_replacement
def test_disk_error_before_the_rename_leaves_only_the_old_file(path, replace, monkeypatch):
    monkeypatch.setattr(durable, "fsync_directory", Mock())
    for disk in disks_failing_at_each_step(disk_full_error):
        with closing_every_file_in(path.parent), reporting_failure(disk, OSError):
            replace(path)
        assert path.read_bytes() == (b"old" if disk.has_failed else b"new")
        assert os.listdir(path.parent) == ["file"]


@pytest.mark.parametrize("number", [errno.EACCES, errno.EINVAL, errno.ENOTSUP])
def test_file_is_replaced_in_a_directory_that_cannot_be_synced(path, monkeypatch, number):
    monkeypatch.setattr(durable, "fsync_directory", Mock(side_effect=OSError(number, "no")))
    replace_file(path, b"new")
    assert path.read_bytes() == b"new"


def test_io_error_in_the_directory_sync_is_raised(path, monkeypatch):
    monkeypatch.setattr(durable, "fsync_directory", Mock(side_effect=OSError(errno.EIO, "broken")))
    replace_file(path, b"new", syncs_directory=False)
    with pytest.raises(OSError, match="broken"):
        replace_file(path, b"new")


def test_buffered_write_to_a_reserved_temporary_file_is_durable(path):
    def write():
        with durable.replacing_file(path, temporary=reserved) as file:
            file.write(b"new")

    (reserved := path.with_name("reserved")).touch()
    outcomes = after_power_losses(path.parent, write, lambda copy: (copy / "file").read_bytes())
    assert outcomes == ({b"old", b"new"}, {b"new"})
    assert not reserved.exists()


def test_leftover_temporary_file_does_not_pass_on_its_mode(path):
    path.with_name("file.tmp").touch(0o644)
    replace_file(path, b"secret")
    assert mode_of(path) == 0o600


def test_published_file_gets_the_given_mode_only_if_it_is_new(tmp_path):
    path = tmp_path / "file"
    publish_file(path, b"", new_mode=0o666)
    assert mode_of(path) == 0o644
    path.chmod(0o640)
    publish_file(path, b"", new_mode=0o666)
    assert mode_of(path) == 0o640


def test_replacement_of_a_private_file_is_never_accessible_to_other_users(path, monkeypatch):
    def fchmod(descriptor, mode):
        modes.extend([mode_of(descriptor), mode])

    modes = []
    path.chmod(0o600)
    monkeypatch.setattr(os, "fchmod", fchmod)
    publish_file(path, b"secret", new_mode=0o644)
    assert set(modes) == {0o600}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
@pytest.mark.parametrize("owner", [(1234, -1), (-1, 1234)], ids=["user", "group"])
def test_published_file_keeps_its_owner(path, owner):
    os.chown(path, *owner)
    before = path.stat()
    publish_file(path, b"new", new_mode=0o644)
    assert (path.stat().st_uid, path.stat().st_gid) == (before.st_uid, before.st_gid)


def test_published_file_keeps_its_acl_and_security_label(path, monkeypatch):
    attributes, copied = {"system.posix_acl_access": b"acl", "security.selinux": b"label"}, {}
    monkeypatch.setattr(os, "getxattr", lambda _, name: attributes[name])
    monkeypatch.setattr(os, "setxattr", lambda _, name, value: copied.update({name: value}))
    publish_file(path, b"new", new_mode=0o644)
    assert copied == attributes


def test_new_directory_is_private_and_survives_a_power_loss_with_its_parents(tmp_path):
    _, afterward = after_power_losses(
        tmp_path, lambda: make_directory(tmp_path / "a/b/c"), lambda copy: (copy / "a/b/c").is_dir()
    )
    assert afterward == {True}
    assert [mode_of(tmp_path / name) for name in ("a", "a/b", "a/b/c")] == [0o755, 0o755, 0o700]


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (OSError(errno.ENOSPC, ""), True),
        (OSError(errno.EDQUOT, ""), True),
        (OSError(errno.EIO, ""), False),
        (ValueError(), False),
        (None, False),
    ],
)
def test_only_a_full_disk_or_quota_counts_as_out_of_space(error, expected):
    assert is_out_of_space(error) is expected


def test_short_writes_are_continued(path, monkeypatch):
    write = os.write
    monkeypatch.setattr(os, "write", lambda descriptor, data: write(descriptor, data[:2]))
    with path.open("wb") as file:
        write_all(file.fileno(), b"content")
    assert path.read_bytes() == b"content"


def test_new_file_is_write_only_and_is_closed_before_it_is_verified(path):
    seen = []

    def verify(temporary):
        seen.extend((file.closed, temporary.read_bytes(), path.read_bytes()))

    with durable.replacing_file(path, verify=verify) as file:
        assert not file.readable()
        file.write(b"new")
    assert seen == [True, b"new", b"old"]


def test_link_that_appears_at_the_temporary_path_is_not_followed(path, monkeypatch):
    path.with_name(path.name + ".tmp").symlink_to(path)
    # This acts as if another process had created the link again after its removal.
    monkeypatch.setattr("pathlib.Path.unlink", lambda *_, **__: None)
    with pytest.raises(FileExistsError), durable.replacing_file(path) as file:
        file.write(b"new")
    assert path.read_bytes() == b"old"
