"""Persistence of external records: background writes, waiting for durability, and retries."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.external import journal_writer
from svcmesh.catalog.external.journal_writer import FILE_NAME, TransactionJournal
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.replica.external.journal_format import replay_untrusted
from svcmesh.errors import StorageError
from svcmesh.lib.disk.journal import Journal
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


def saved_rows(directory: Path) -> int:
    return replay_untrusted(Journal(directory / FILE_NAME).load()).row_count


async def nothing(_: Catalog) -> None:
    return


def test_saved_waits_until_the_record_is_on_disk(tmp_path: Path) -> None:
    async def work(catalog: Catalog) -> None:
        catalog.put_external("", query_record("one"))
        await catalog.saved()
        assert saved_rows(tmp_path) == 1

    run(tmp_path, work)
    assert run(tmp_path, nothing) == {"one"}


def test_superseded_records_can_be_removed_from_disk(tmp_path: Path) -> None:
    async def work(catalog: Catalog) -> None:
        for name in ("secret", "open"):
            catalog.put_external("", query_record(name, number=1))
            await catalog.saved()
        assert saved_rows(tmp_path) == 2
        catalog.forget_past()
        await catalog.saved()
        assert saved_rows(tmp_path) == 1

    run(tmp_path, work)
    assert run(tmp_path, nothing) == {"open"}


def test_removal_of_superseded_records_is_retried_after_a_disk_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    forget, errors = TransactionJournal.drop_old_queries, [OSError(28, "No space left on device")]

    def fail_once(self: TransactionJournal) -> None:
        if errors:
            raise errors.pop()
        forget(self)

    monkeypatch.setattr(TransactionJournal, "drop_old_queries", fail_once)
    monkeypatch.setattr(journal_writer, "RETRY_S", 0.0)

    async def work(catalog: Catalog) -> None:
        for name in ("secret", "open"):
            catalog.put_external("", query_record(name, number=1))
            await catalog.saved()
        catalog.forget_past()
        await until(lambda: saved_rows(tmp_path) <= 1)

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
    commit = TransactionJournal.commit

    def counted(self: TransactionJournal, changes, **options) -> None:
        writes.append(len(changes.rows))
        commit(self, changes, **options)

    monkeypatch.setattr(TransactionJournal, "commit", counted)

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
    commit = TransactionJournal.commit

    def refuse(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(TransactionJournal, "commit", refuse)

    async def work(catalog: Catalog) -> None:
        catalog.put_external("", query_record("one"))
        with pytest.raises(StorageError, match="No space left on device"):
            await catalog.saved()
        monkeypatch.setattr(TransactionJournal, "commit", commit)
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
    assert lines[1].split()[1].startswith(b"b")
    path.write_bytes(b"".join([lines[0], b"x" + lines[1][1:], *lines[2:]]))
    assert run(tmp_path, nothing) == {"q2", "q3"}
    assert (tmp_path / f"{FILE_NAME}.corrupt").exists()


@pytest.mark.parametrize(("limit", "value"), [("SPARE_ROWS", 20), ("SPARE_BYTES", 2000)])
def test_journal_is_compacted_only_once_it_has_grown(tmp_path, monkeypatch, limit, value) -> None:
    monkeypatch.setattr(journal_writer, limit, value)
    counts = []

    async def work(catalog: Catalog) -> None:
        for number in range(40):
            catalog.put_external("", query_record(f"q{number}", number=1))
            await catalog.saved()
            counts.append(saved_rows(tmp_path))

    run(tmp_path, work)
    assert 2 <= counts.count(1) <= 6
    assert run(tmp_path, nothing) == {"q39"}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("token", "row_count"), [("accessor:a", 1), ("", 1), ("secret", 2)])
def test_replaced_token_of_a_query_leaves_the_disk(tmp_path, restarts, token, row_count):
    async def create(catalog):
        catalog.put_external("", replace(query_record("old", number=1), token="secret"))
        await catalog.saved()

    async def update(catalog):
        if not restarts:
            await create(catalog)
        catalog.put_external("", replace(query_record("new", number=1), token=token))
        await catalog.saved()
        assert saved_rows(tmp_path) == row_count

    if restarts:
        run(tmp_path, create)
    run(tmp_path, update)
