"""Which journals `svcmesh doctor` reports as set aside, and which can be imported."""

import asyncio
from pathlib import Path

import pytest

from svcmesh.catalog.external import set_aside
from svcmesh.catalog.external.set_aside import SetAsideJournals
from svcmesh.catalog.replica.external.journal_format import Row, Transaction
from svcmesh.errors import DecodeError
from svcmesh.lib.disk.journal import Journal
from tests.support.journals import read_journal_untrusted
from tests.svcmesh.catalog.datacenter import Datacenter, simulate
from tests.svcmesh.catalog.replica.external.recorded import VALUES_OF_1_2_0


@pytest.mark.parametrize(
    ("name", "is_reported"),
    [
        ("external.journal.7.set-aside", True),
        ("external.journal.7.held", False),
        ("external.journal", False),
        ("other.7.set-aside", False),
    ],
)
def test_file_of_an_earlier_run_is_reported_while_it_exists(
    tmp_path: Path, name: str, is_reported: bool
) -> None:
    (tmp_path / name).touch()
    journals = SetAsideJournals(tmp_path, epoch=8)
    assert (name in journals.warnings()) is is_reported
    (tmp_path / name).unlink()
    assert journals.warnings() == {}


def test_each_journal_keeps_its_epoch_and_a_failed_rename_is_not_reported(tmp_path: Path) -> None:
    journals = SetAsideJournals(tmp_path, epoch=8)
    journals.add_current(saved_in="a", found="b").touch()
    (tmp_path / "external.journal.7.held").touch()
    for epoch in 6, 7:
        journals.add_held(tmp_path / f"external.journal.{epoch}.held", saved_in="a", found="b")
    assert sorted(journals.warnings()) == [f"external.journal.{n}.set-aside" for n in (7, 8)]


@pytest.fixture(scope="module")
def journal(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    """A journal from dc1 with the policy `web`, and the deleted policy `old`."""

    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s")
        await dc.set("s", "old")
        await dc.set("s", "web")
        await dc.delete("s", "old")
        await asyncio.sleep(1)

    directory = tmp_path_factory.mktemp("datacenter")
    simulate(directory, scenario)
    return (directory / "s/external.journal").read_bytes()


def test_import_has_the_records_and_the_deletions(tmp_path: Path, journal: bytes) -> None:
    (tmp_path / "copy").write_bytes(journal)
    records = read_journal_untrusted(tmp_path / "copy", datacenter="DC1")
    assert {key.id: body is None for key, body in records.items()} == {"old": True, "web": False}


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("damage", "invalid journal"), ("datacenter", "wrong datacenter"), ("size", "too large")],
)
def test_import_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, journal: bytes, fault: str, reason: str
) -> None:
    (tmp_path / "copy").write_bytes(
        journal[:30] + b"#" + journal[31:] if fault == "damage" else journal
    )
    if fault == "size":
        monkeypatch.setattr(set_aside, "IMPORT_BYTES_MAX", 50)
    with pytest.raises(DecodeError, match=reason):
        read_journal_untrusted(
            tmp_path / "copy", datacenter="dc2" if fault == "datacenter" else "dc1"
        )


def packed(*rows: Row, datacenter: str = "dc1") -> dict[str, bytes]:
    return Transaction({row.key: row for row in rows}, datacenter=datacenter).pack(after=0)


@pytest.mark.parametrize(
    ("values", "appended", "expected"),
    [
        ({}, b"", []),
        (VALUES_OF_1_2_0, b"", ["db"]),
        (packed(Row("", "later", "unknown", "a", 1, 1, 1, b"raw")), b"", []),
        (packed(), b"00000000 damaged line\n", None),
        (packed() | {"b1": b"unreadable"}, b"", None),
        ({"service-web": b"{}"}, b"", None),
    ],
    ids=["empty", "1.2.0", "later release", "damaged line", "damaged batch", "other journal"],
)
def test_only_an_intact_journal_of_external_records_is_imported(
    tmp_path: Path, values: dict[str, bytes], appended: bytes, expected: list[str] | None
) -> None:
    path = tmp_path / "copy"
    Journal(path).replace(values)
    path.write_bytes(path.read_bytes() + appended)
    if expected is None:
        with pytest.raises(DecodeError, match="invalid journal"):
            read_journal_untrusted(path, datacenter="dc1")
    else:
        assert [key.id for key in read_journal_untrusted(path, datacenter="dc1")] == expected
