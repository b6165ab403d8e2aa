"""Persistence of external records: background writes, waiting for durability, and retries."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from svcmesh.catalog import external_file
from svcmesh.catalog.catalog import Catalog, LocalNode
from svcmesh.catalog.external_file import FILE_NAME
from svcmesh.errors import StorageError
from tests.patience import until
from tests.svcmesh.queries.records import query_record

Work = Callable[[Catalog], Awaitable[None]]


def run(directory: Path, work: Work) -> set[str]:
    """Run `work` on a catalog persisted in a directory, and return its final query names."""

    async def scenario() -> set[str]:
        node = LocalNode(
            name="n1",
            id="aaaaaaaa-0000-0000-0000-000000000000",
            datacenter="dc1",
            epoch=int(asyncio.get_running_loop().time() * 1000),
            index_start=1,
            expects_peers=False,
            directory=directory,
        )
        catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
        try:
            catalog.start()
            await work(catalog)
        finally:
            await catalog.close()
        return {row.record.name for row in catalog.view.queries}

    return asyncio.run(scenario())


async def nothing(_: Catalog) -> None:
    return


def test_saved_waits_until_the_record_is_on_disk(tmp_path: Path) -> None:
    async def work(catalog: Catalog) -> None:
        catalog.put_external("", query_record("one"))
        await catalog.saved()
        assert b" r" in (tmp_path / FILE_NAME).read_bytes()

    run(tmp_path, work)
    assert run(tmp_path, nothing) == {"one"}


def test_superseded_records_can_be_removed_from_disk(tmp_path: Path) -> None:
    async def work(catalog: Catalog) -> None:
        for name in ("secret", "open"):
            catalog.put_external("", query_record(name, number=1))
            await catalog.saved()
        assert (tmp_path / FILE_NAME).read_bytes().count(b" r") == 2
        catalog.forget_past()
        await catalog.saved()
        assert (tmp_path / FILE_NAME).read_bytes().count(b" r") == 1

    run(tmp_path, work)
    assert run(tmp_path, nothing) == {"open"}


def test_removal_of_superseded_records_is_retried_after_a_disk_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    forget, errors = external_file.Journal.compact, [OSError(28, "No space left on device")]

    def fail_once(self: external_file.Journal) -> None:
        if errors:
            raise errors.pop()
        forget(self)

    monkeypatch.setattr(external_file.Journal, "compact", fail_once)
    monkeypatch.setattr(external_file, "RETRY_S", 0.0)

    async def work(catalog: Catalog) -> None:
        for name in ("secret", "open"):
            catalog.put_external("", query_record(name, number=1))
            await catalog.saved()
        catalog.forget_past()
        await until(lambda: (tmp_path / FILE_NAME).read_bytes().count(b" r") <= 1)

    run(tmp_path, work)
    assert "still has secrets of earlier records: No space left on device" in caplog.text


def test_pending_records_are_written_on_close(tmp_path: Path) -> None:
    async def work(catalog: Catalog) -> None:
        for number in range(2500):
            catalog.put_external("", query_record(f"q{number}", number=number))

    run(tmp_path, work)
    assert len(run(tmp_path, nothing)) == 2500


def test_concurrent_waiters_share_a_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    writes: list[int] = []
    commit = external_file.Journal.commit

    def counted(self: external_file.Journal, changes: dict[str, bytes | None]) -> None:
        writes.append(len(changes))
        commit(self, changes)

    monkeypatch.setattr(external_file.Journal, "commit", counted)

    async def work(catalog: Catalog) -> None:
        async def one(number: int) -> None:
            catalog.put_external("", query_record(f"q{number}", number=number))
            await catalog.saved()

        await asyncio.gather(*map(one, range(200)))

    run(tmp_path, work)
    assert len(writes) <= 3
    assert sum(writes) >= 200


def test_disk_error_is_reported_and_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    commit = external_file.Journal.commit

    def refuse(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(external_file.Journal, "commit", refuse)

    async def work(catalog: Catalog) -> None:
        catalog.put_external("", query_record("one"))
        with pytest.raises(StorageError, match="No space left on device"):
            await catalog.saved()
        monkeypatch.setattr(external_file.Journal, "commit", commit)
        await catalog.saved()

    with caplog.at_level("INFO"):
        run(tmp_path, work)
    about_the_file = [record for record in caplog.records if FILE_NAME in record.getMessage()]
    assert [record.levelname for record in about_the_file] == ["ERROR", "INFO"]
    assert run(tmp_path, nothing) == {"one"}


def test_corruption_loses_only_the_damaged_records(tmp_path: Path) -> None:
    async def work(catalog: Catalog) -> None:
        for number in (1, 2, 3):
            catalog.put_external("", query_record(f"q{number}", number=number))
            await catalog.saved()

    run(tmp_path, work)
    path = tmp_path / FILE_NAME
    lines = path.read_bytes().splitlines(keepends=True)
    assert lines[1].split()[1].startswith(b"r")
    path.write_bytes(b"".join([lines[0], b"x" + lines[1][1:], *lines[2:]]))
    assert run(tmp_path, nothing) == {"q2", "q3"}
    assert (tmp_path / f"{FILE_NAME}.corrupt").exists()
