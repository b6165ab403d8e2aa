"""The journal preserves every acknowledged change across crashes, damage and disk errors."""

import errno
import os
from collections.abc import Callable
from itertools import product
from pathlib import Path
from unittest.mock import Mock
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.lib.disk.journal import HEADER, HEADER_2, SECTOR_BYTES, SUPERSEDED_MIN, Journal
from tests.svcmesh.lib.disk.faults import (
    Disk,
    disk_full_error,
    disks_failing_at_each_step,
    failing,
    reporting_failure,
)
from tests.svcmesh.lib.disk.power_loss import after_power_losses, closing_every_file_in

CHANGES: list[dict[str, bytes | None]] = [
    {"a": b"1", "b": b'{"name": "x y"}'},
    {"a": None, "c": b"3"},
    {"b": b"2", "d": b"4"},
]


def states() -> list[dict[str, bytes]]:
    """Return the expected values after each individual change."""
    found: list[dict[str, bytes]] = [{}]
    for batch in CHANGES:
        for name, value in batch.items():
            state = dict(found[-1])
            if value is None:
                state.pop(name, None)
            else:
                state[name] = value
            found.append(state)
    return found


def written(directory: Path) -> Path:
    path = directory / "journal"
    journal = Journal(path)
    journal.load()
    for batch in CHANGES:
        journal.commit(batch)
    return path


def loaded(path: Path) -> dict[str, bytes]:
    return Journal(path).load()


def test_committed_changes_survive_a_restart(tmp_path: Path) -> None:
    assert loaded(written(tmp_path)) == states()[-1]


def test_load_creates_the_file_before_the_first_change(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    journal = Journal(path)
    journal.load()
    inode = path.stat().st_ino
    journal.commit({"a": b"1"})
    assert path.stat().st_ino == inode
    assert loaded(path) == {"a": b"1"}


def test_torn_write_leaves_only_complete_changes_and_a_usable_journal(
    tmp_path: Path,
) -> None:
    path = written(tmp_path)
    content = path.read_bytes()
    for cut in range(len(content)):
        path.write_bytes(content[:cut])
        journal = Journal(path)
        recovered = journal.load()
        assert recovered in states(), cut
        journal.commit({"later": b"9"})
        assert loaded(path) == {**recovered, "later": b"9"}, cut
        assert not (tmp_path / "journal.corrupt").exists(), cut


def after_commits(path, *batches):
    """Commit the batches. Return the file's content, and the offset of the last write."""
    journal = Journal(path)
    journal.load()
    for batch in batches:
        start = path.stat().st_size
        journal.commit(batch)
    return path.read_bytes(), start


def zeroed(content, start, end):
    return content[:start] + bytes(len(content[start:end])) + content[end:]


def rows(prefix, count, size=100):
    return {f"{prefix}{number}": b"x" * size for number in range(count)}


@pytest.mark.parametrize(
    "last",
    [
        rows("new", 3),
        rows("new", 12),
        rows("new", 1, size=1500),
        rows("new", 4, size=113),  # exactly one sector long
    ],
)
def test_power_loss_may_drop_any_sectors_of_the_last_write(tmp_path, last):
    path, acknowledged = tmp_path / "journal", rows("old", 3)
    content, start = after_commits(path, acknowledged, last)
    sectors = range(0, len(content), SECTOR_BYTES)
    for losses in product([False, True], repeat=len(sectors)):
        if losses[-1] and not losses[0] and losses != tuple(sorted(losses)):
            continue  # Nothing shows where this write began, so the zeros are damage.
        torn = content
        for at, is_lost in zip(sectors, losses, strict=True):
            torn = zeroed(torn, max(at, start), at + SECTOR_BYTES) if is_lost else torn
        path.write_bytes(torn)
        journal = Journal(path)
        recovered = dict(journal.load())
        assert not journal.has_lost_data, losses
        assert acknowledged.items() <= recovered.items() <= (acknowledged | last).items()
        journal.commit({"later": b"9"})
        assert loaded(path) == {**recovered, "later": b"9"}


@pytest.mark.parametrize("later", [[rows("new", 12)], [rows(f"n{n}-", 1) for n in range(12)]])
@pytest.mark.parametrize("start", [len(HEADER), SECTOR_BYTES])
def test_zeros_in_an_acknowledged_write_are_damage(tmp_path, start, later):
    path = tmp_path / "journal"
    content, _ = after_commits(path, rows("old", 12), *later)
    path.write_bytes(zeroed(content, start, 2 * SECTOR_BYTES))
    journal = Journal(path)
    assert journal.load().items() >= later[-1].items()
    assert journal.has_lost_data


@pytest.mark.parametrize(
    ("start", "end", "was_closed"), [(512, 1024, True), (513, 1024, False), (512, 1023, False)]
)
def test_zeros_that_no_power_loss_explains_are_damage(tmp_path, start, end, was_closed):
    path = tmp_path / "journal"
    path.write_bytes(zeroed(after_commits(path, rows("new", 12))[0], start, end))
    journal = Journal(path)
    assert "new11" in journal.load(was_closed=was_closed)
    assert journal.has_lost_data


@given(st.data())
def test_damaged_line_is_skipped_and_the_file_is_backed_up(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    directory = tmp_path_factory.mktemp("journal")
    path = directory / "journal"
    journal = Journal(path)
    journal.load()
    values = {f"n{number}": b"v%d" % number for number in range(10)}
    journal.commit(dict(values))
    content = bytearray(path.read_bytes())
    at = data.draw(st.integers(len(HEADER), len(content) - 2))
    content[at] ^= data.draw(st.sampled_from([1, 2, 4, 64, 128]))
    path.write_bytes(content)
    again = Journal(path)
    recovered = again.load()
    assert recovered.items() <= values.items()
    # Corrupting a newline joins two lines, and creating a newline splits one.
    assert len(recovered) >= len(values) - 2
    assert (directory / "journal.corrupt").read_bytes() == bytes(content)
    assert "damaged" in again.warnings[0]
    again.commit({"later": b"9"})
    assert loaded(path) == {**recovered, "later": b"9"}


@given(st.binary(max_size=300))
def test_any_bytes_can_be_loaded_and_continued(
    tmp_path_factory: pytest.TempPathFactory, content: bytes
) -> None:
    path = tmp_path_factory.mktemp("journal") / "journal"
    path.write_bytes(content)
    journal = Journal(path)
    recovered = journal.load()
    journal.commit({"later": b"9"})
    assert loaded(path) == {**recovered, "later": b"9"}


def failing_once(real: Callable[..., int], after: int) -> Callable[..., int]:
    """Return an `os.write` that writes `after` bytes at a time and fails once with ENOSPC."""
    state = {"failed": False}

    def write(fd: int, data: bytes) -> int:
        if state["failed"]:
            return real(fd, data)
        if len(data) <= after:
            state["failed"] = True
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real(fd, bytes(data)[:after])

    return write


@pytest.mark.parametrize("after", [1, 7, 20])
def test_full_disk_preserves_earlier_commits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, after: int
) -> None:
    path = written(tmp_path)
    journal = Journal(path)
    before = journal.load()
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", failing_once(os.write, after))
        with pytest.raises(OSError, match="No space"):
            journal.commit({"e": b"x" * 10})
    assert loaded(path) == before
    journal.commit({"f": b"6"})
    assert loaded(path) == {**before, "f": b"6"}


def test_file_is_rewritten_after_a_failed_fsync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = written(tmp_path)
    journal = Journal(path)
    before = journal.load()
    inode = path.stat().st_ino

    def fail(_: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", fail)
        with pytest.raises(OSError, match="Input/output"):
            journal.commit({"e": b"5"})
    journal.commit({"f": b"6"})
    assert loaded(path) == {**before, "f": b"6"}
    assert path.stat().st_ino != inode


@pytest.mark.parametrize(
    "meddle",
    [
        Path.unlink,
        lambda path: path.rename(path.with_name("moved")),
        lambda path: path.write_bytes(b""),
    ],
)
def test_deleted_or_emptied_file_is_restored_by_the_next_commit(
    tmp_path: Path, meddle: Callable[..., object], caplog: pytest.LogCaptureFixture
) -> None:
    path = written(tmp_path)
    journal = Journal(path)
    before = dict(journal.load())
    meddle(path)
    journal.commit({"e": b"5"})
    journal.commit({"f": b"6"})
    assert loaded(path) == {**before, "e": b"5", "f": b"6"}
    assert [str(path) in line for line in caplog.messages] == [True]


def test_superseded_lines_are_compacted(tmp_path: Path) -> None:
    path = written(tmp_path)
    journal = Journal(path)
    before = journal.load()
    for number in range(4 * SUPERSEDED_MIN):
        journal.commit({"a": b"%d" % number})
    assert path.read_bytes().count(b"\n") < 2 * SUPERSEDED_MIN
    assert loaded(path) == {**before, "a": b"%d" % (4 * SUPERSEDED_MIN - 1)}


def test_file_is_accessible_only_to_its_owner(tmp_path: Path) -> None:
    assert written(tmp_path).stat().st_mode & 0o777 == 0o600


OLD, NEW = {"a": b"1"}, {"a": b"2"}


def opened(path):
    journal = Journal(path)
    journal.load()
    return journal


@pytest.fixture(params=["append", "compact and append", "replace"])
def change(request, monkeypatch):
    """Return a function that changes a journal's values to `NEW`."""
    if request.param == "compact and append":
        monkeypatch.setattr("svcmesh.lib.disk.journal.SUPERSEDED_MIN", -1)
    if request.param == "replace":
        return lambda journal: journal.replace(NEW)
    return lambda journal: journal.commit(NEW)


def test_power_loss_leaves_the_old_or_the_new_values(tmp_path, change):
    journal = opened(tmp_path / "journal")
    journal.commit(OLD)
    with closing_every_file_in(tmp_path):
        outcomes = after_power_losses(
            tmp_path, lambda: change(journal), lambda copy: loaded(copy / "journal").get("a")
        )
    assert outcomes == ({b"1", b"2"}, {b"2"})


def test_failed_change_is_raised_and_does_not_reappear_after_the_next_commit(tmp_path, change):
    for disk in disks_failing_at_each_step(disk_full_error):
        journal = opened(tmp_path / "journal")
        journal.replace(OLD)
        with reporting_failure(disk, OSError):
            change(journal)
        expected = OLD if disk.has_failed else NEW
        assert journal.values == expected
        journal.commit({"later": b"9"})
        assert loaded(tmp_path / "journal") == expected | {"later": b"9"}, disk.calls


def test_commit_whose_fsync_failed_does_not_appear_after_a_restart(tmp_path, monkeypatch):
    journal = opened(tmp_path / "journal")
    monkeypatch.setattr(os, "fdatasync", Mock(side_effect=disk_full_error()))
    with pytest.raises(OSError, match="No space"):
        journal.commit(NEW)
    assert loaded(tmp_path / "journal") == {}


@pytest.mark.parametrize("restarts", [False, True])
def test_file_is_rewritten_only_when_most_of_its_lines_are_superseded(
    tmp_path, monkeypatch, restarts
):
    monkeypatch.setattr("svcmesh.lib.disk.journal.SUPERSEDED_MIN", 3)
    journal, rewrites = opened(tmp_path / "journal"), 0
    for _ in range(15):
        journal = opened(tmp_path / "journal") if restarts else journal
        with failing(Disk(0, OSError)) as disk:
            journal.commit(NEW)
        rewrites += disk.calls.count("replace")
    assert 2 <= rewrites <= 4


@pytest.mark.parametrize(
    ("edit", "names", "is_damage"),
    [
        (lambda content: content.replace(HEADER, HEADER_2), "ab", False),
        (lambda content: content[:-1], "a", False),
        (lambda content: content[:-1] + b"\0", "a", False),
        (lambda content: content[:-1] + b"?", "a", True),
        (lambda content: content.removeprefix(HEADER), "ab", True),
        (lambda content: content + b"%08x c\n" % crc32(b"c"), "ab", True),
    ],
    ids=["header 2", "no newline", "zero for newline", "damaged newline", "no header", "no value"],
)
def test_journal_is_reported_as_damaged_only_if_a_crash_cannot_explain_its_content(
    tmp_path, edit, names, is_damage
):
    path = tmp_path / "journal"
    path.write_bytes(edit(after_commits(path, {"a": b"1", "b": b"2"})[0]))
    journal = opened(path)
    assert ("".join(journal.values), journal.has_lost_data) == (names, is_damage)
    assert (tmp_path / "journal.corrupt").exists() is is_damage
    journal.commit({})
    assert opened(path).warnings == []


def test_zeros_in_an_acknowledged_write_are_damage_although_the_last_write_is_torn(tmp_path):
    path = tmp_path / "journal"
    content, _ = after_commits(path, rows("old", 12), rows("new", 1))
    path.write_bytes(zeroed(content, SECTOR_BYTES, 2 * SECTOR_BYTES)[:-5])
    journal = opened(path)
    assert ("old11" in journal.values, journal.has_lost_data) == (True, True)


def test_checksum_depends_on_every_name_and_value_but_not_on_their_order(tmp_path):
    def checksum(**values):
        journal = Journal(tmp_path / "journal")
        journal.values = values
        return journal.checksum()

    assert checksum(a=b"1", b=b"2") == checksum(b=b"2", a=b"1")
    others = [checksum(a=b"1"), checksum(b=b"2"), checksum(a=b"1", c=b"2"), checksum()]
    assert checksum(a=b"1", b=b"2") not in [*others, checksum(a=b"1", b=b"3")]
