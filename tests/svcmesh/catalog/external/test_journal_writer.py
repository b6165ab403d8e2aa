"""Persistence of external records: background writes, waiting for durability, and retries."""

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count, pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.external import journal_writer
from svcmesh.catalog.external.journal_writer import FILE_NAME, ExternalFile, TransactionJournal
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.external.journal_format import Transaction, replay_untrusted
from svcmesh.errors import StorageError
from svcmesh.lib.disk.journal import HEADER_2, Journal
from svcmesh.lib.loop import threads
from tests.support.patience import until
from tests.support.virtual import in_virtual_time
from tests.svcmesh.catalog.external.journals import read
from tests.svcmesh.catalog.replica.external.stores import Agent, entry, key, origin
from tests.svcmesh.lib.disk.faults import Disk, disk_full_error, failing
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


def test_slow_compaction_pauses_unless_a_caller_waits(tmp_path, monkeypatch):
    pauses = []
    clock = SimpleNamespace(monotonic=count().__next__, sleep=pauses.append)
    monkeypatch.setattr(threads, "time", clock)
    monkeypatch.setattr(journal_writer, "SPARE_ROWS", -100)  # Every commit compacts.

    async def work(catalog):
        for name in "ab":
            catalog.put_external("", query_record(name, number=1))
            await catalog.flush()
        assert pauses == []
        catalog.put_external("", query_record("c", number=1))
        await until(lambda: pauses)

    run(tmp_path, work)
    assert run(tmp_path, nothing) == {"c"}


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


# -- TransactionJournal ---------------------------------------------------------------------------


def ids(path):
    return sorted(id_ for _, _, id_ in read(path).content.rows)


def reopen(path):
    journal = Journal(path)
    return TransactionJournal(journal, replay_untrusted(journal.load()), lambda: True)


def changes(*entries):
    transaction = Transaction()
    transaction.add(origin("a"), entries)
    return transaction


def query(number, token=""):
    body = replace(query_record(number=number), token=token)
    return Entry(body_key(body), 1, encode_body(body), body)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("limit", "spare"), [("SPARE_ROWS", 6), ("SPARE_BYTES", 300)])
def test_compaction_bounds_the_journal_but_gets_rarer_as_the_content_grows(
    tmp_path, monkeypatch, limit, spare, restarts
):
    monkeypatch.setattr(journal_writer, limit, spare)
    longest = []
    for key_count in 1, 6:
        path, counts = tmp_path / str(key_count), []
        journal = reopen(path)
        journal.commit(
            changes(*(entry(f"{n}", n, 7**99 * n) for n in range(key_count))), key_count=1
        )
        for _ in range(18):
            journal = reopen(path) if restarts else journal
            journal.commit(changes(entry("0", 9, 7**99)), key_count=key_count)
            counts.append(read(path).row_count - key_count)
        assert 0 in counts
        assert (0, 0) not in pairwise(counts)
        longest.append(max(counts))
    assert longest[0] < longest[1]


def test_size_limit_counts_every_batch_and_the_compressed_content(tmp_path, monkeypatch):
    monkeypatch.setattr("svcmesh.catalog.replica.external.journal_format.BATCH_BYTES", 1)
    monkeypatch.setattr(journal_writer, "SPARE_BYTES", 0)
    path, entries = tmp_path / FILE_NAME, [entry(f"{n}", n, "x" * 5000) for n in range(5)]
    reopen(path).commit(changes(*entries), key_count=5)
    journal = reopen(path)
    for _ in range(4):
        journal.commit(changes(*entries), key_count=5)
        assert read(path).row_count <= 3 * len(entries)


def test_first_commit_after_a_move_is_atomic(tmp_path):
    journal = reopen(tmp_path / FILE_NAME)
    journal.commit(changes(entry("x", 1)), key_count=1)
    journal.move_to(tmp_path / "aside", Transaction())
    with failing(Disk(0, OSError)) as disk:
        journal.commit(changes(entry("y", 2)), key_count=1)
    assert "replace" in disk.calls


def test_commits_without_rows_lead_to_a_compaction_too(tmp_path, monkeypatch):
    monkeypatch.setattr(journal_writer, "SPARE_ROWS", 2)
    journal = reopen(tmp_path / FILE_NAME)
    for _ in range(6):
        journal.commit(Transaction(), key_count=0)
    assert len(Journal(tmp_path / FILE_NAME).load()) <= 3


def test_unfinished_transaction_is_not_completed_by_the_next_commit(tmp_path, monkeypatch):
    monkeypatch.setattr("svcmesh.catalog.replica.external.journal_format.BATCH_BYTES", 1)
    path = tmp_path / FILE_NAME
    for entries in [entry("kept", 1), entry("removed", 2)], [entry("x", 3), entry("y", 4)]:
        reopen(path).commit(changes(*entries), key_count=4)
    path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-1]))
    reopen(path).commit(Transaction({key("removed"): None}), key_count=1)
    assert (ids(path), path.read_bytes().startswith(HEADER_2)) == (["kept"], True)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "has_former_token", "is_rewritten"),
    [
        (query(1, "secret"), query(2), False, False),
        (query(1), query(1, "secret"), False, True),
        (query(1, "secret"), query(1, "secret"), False, True),
        (query(1, "secret"), query(1, "other"), True, True),
        (query(1, "secret"), None, True, True),
        (entry("x", 1), entry("x", 2), False, False),
    ],
)
def test_journal_is_rewritten_once_if_it_has_a_superseded_query(
    tmp_path, restarts, first, second, has_former_token, is_rewritten
):
    path = tmp_path / FILE_NAME
    journal = reopen(path)
    journal.commit(changes(first), key_count=2)
    journal = reopen(path) if restarts else journal
    journal.commit(changes(second) if second else Transaction({first.key: None}), key_count=2)
    assert journal.has_former_token is has_former_token
    for expected in is_rewritten, False:
        with failing(Disk(0, OSError)) as disk:
            journal.drop_old_queries()
        assert (bool(disk.calls), journal.has_former_token) == (expected, False)
    assert read(path).row_count == len(ids(path)) or not is_rewritten


@pytest.mark.parametrize("values", [{}, {"b0": b"unreadable"}])
def test_unreadable_values_are_removed_because_they_may_hold_a_token(tmp_path, values):
    path = tmp_path / FILE_NAME
    Journal(path).replace(values)
    reopen(path).drop_old_queries()
    assert (read(path).is_damaged, read(path).is_appendable) == (False, bool(values))


# -- ExternalFile ---------------------------------------------------------------------------------


class Writer:
    """An `ExternalFile` in virtual time. It also stands in for the thread that does the I/O."""

    def __init__(self, directory, *, is_server=True):
        self.path, self.aside = directory / FILE_NAME, directory / "aside"
        self.agent, self.duration_s, self.error = Agent("a"), 0.0, None
        self.started_at, self.is_closed = [], False
        journal = Journal(self.path)
        replay = replay_untrusted(journal.load())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(journal_writer, "WorkerThread", lambda _: self)
            self.file = ExternalFile(
                journal, replay, self.agent.store, datacenter="dc1", is_server=is_server
            )

    async def run(self, call):
        self.started_at.append(asyncio.get_running_loop().time())
        await asyncio.sleep(self.duration_s)
        if self.error:
            raise self.error
        return call()

    def close(self):
        self.is_closed = True

    def write(self, id_):
        self.agent.write(**{id_: 1})
        self.file.note_change()


@in_virtual_time
@pytest.mark.parametrize(("name", "value"), [("unshared_ms", 5), ("cluster_ids", ("a",))])
async def test_state_is_saved_once_even_if_no_record_has_changed(tmp_path, name, value):
    writer = Writer(tmp_path)
    setattr(writer.file, name, value)
    for _ in range(2):
        await writer.file.saved()
    content = read(writer.path).content
    assert (getattr(content, name), content.datacenter) == (value, "dc1")
    assert (len(writer.started_at), writer.file.has_unsaved) == (1, False)


@in_virtual_time
@pytest.mark.parametrize("wait", ["saved", "close"])
async def test_write_during_a_commit_is_saved_by_the_next_one_without_a_pause(tmp_path, wait):
    writer = Writer(tmp_path, is_server=False)
    writer.duration_s = 1.0
    writer.write("first")
    await asyncio.sleep(0.5)
    writer.agent.write(second=1)
    await getattr(writer.file, wait)()
    assert (ids(writer.path), writer.started_at) == (["first", "second"], [0, 1])


@in_virtual_time
@pytest.mark.parametrize(
    ("is_server", "is_awaited", "is_prompt"),
    [(True, False, True), (False, True, True), (False, False, False)],
)
async def test_only_a_client_delays_commits_and_only_after_many_that_were_not_awaited(
    tmp_path, monkeypatch, is_server, is_awaited, is_prompt
):
    monkeypatch.setattr(journal_writer, "CLIENT_COMMITS_BURST", 2)
    writer = Writer(tmp_path, is_server=is_server)
    await writer.file.saved()
    for number in range(4):
        writer.write(f"{number}")
        if is_awaited:
            await writer.file.saved()
        await asyncio.sleep(0.1)
    writer.write("last")
    await asyncio.sleep(0.1)
    assert ("last" in ids(writer.path)) is is_prompt
    await asyncio.sleep(10)
    assert "last" in ids(writer.path)


@in_virtual_time
@pytest.mark.parametrize("is_server", [False, True])
async def test_writes_in_quick_succession_share_a_commit(tmp_path, is_server):
    writer = Writer(tmp_path, is_server=is_server)
    for number in range(5):
        writer.write(f"{number}")
        await asyncio.sleep(0.001)
    await asyncio.sleep(1)
    assert (len(writer.started_at), len(ids(writer.path))) == (2, 5)


@in_virtual_time
@pytest.mark.parametrize(
    ("duration_s", "pause_s"),
    [
        (0, journal_writer.RETRY_S),
        (0.5, 0.5 * journal_writer.RETRY_FACTOR),
        (100, journal_writer.RETRY_S_MAX),
    ],
)
async def test_failed_commit_is_retried_after_a_bounded_pause(tmp_path, duration_s, pause_s):
    writer = Writer(tmp_path)
    writer.duration_s, writer.error = duration_s, disk_full_error()
    writer.write("x")
    await asyncio.sleep(duration_s + 0.1)
    assert writer.file.has_unsaved
    writer.error = None
    await asyncio.sleep(1000)
    assert (ids(writer.path), writer.started_at) == (["x"], [0, duration_s + pause_s])


@in_virtual_time
async def test_failing_disk_neither_floods_the_log_nor_delays_the_stop(tmp_path, caplog):
    writer, now = Writer(tmp_path), asyncio.get_running_loop().time
    writer.error = disk_full_error()
    writer.agent.write(x=1)
    await asyncio.sleep(1)
    await writer.file.close()
    assert (now(), len(writer.started_at), len(caplog.records)) == (1, 2, 1)


@in_virtual_time
async def test_acknowledged_writes_are_not_remembered(tmp_path, monkeypatch):
    writer, loop, futures = Writer(tmp_path), asyncio.get_running_loop(), weakref.WeakSet()

    def create_future():
        futures.add(future := asyncio.Future())
        return future

    monkeypatch.setattr(loop, "create_future", create_future)
    for _ in range(30):
        await writer.file.saved()
    assert len(futures) < 30


@in_virtual_time
async def test_request_to_remove_old_queries_is_served_once_but_not_lost_during_another(tmp_path):
    writer = Writer(tmp_path)
    writer.duration_s = 1.0
    for _ in range(2):
        writer.file.forget_past()
        await asyncio.sleep(0.5)
    await asyncio.sleep(10)
    await writer.file.saved()
    assert len(writer.started_at) == 2


@in_virtual_time
async def test_no_write_is_acknowledged_after_the_writer_has_stopped(tmp_path):
    writer = Writer(tmp_path)
    writer.error = RuntimeError("a bug")
    for _ in range(2):
        writer.write("x")
        with pytest.raises(StorageError, match="no longer being written"):
            await writer.file.saved()
    assert writer.is_closed


@in_virtual_time
@pytest.mark.parametrize("state", ["saved", "unsaved", "failed", "being written"])
async def test_set_aside_file_gets_all_earlier_writes_and_no_later_one(tmp_path, state):
    writer = Writer(tmp_path)
    writer.write("first")
    await writer.file.saved()
    writer.duration_s, writer.error = 0.5, disk_full_error() if state == "failed" else None
    writer.agent.write(second=1)
    if state != "unsaved":
        writer.file.note_change()
        await asyncio.sleep(0.1 if state == "being written" else 1)
    writer.error = None
    writer.file.set_aside(writer.aside)
    writer.file.cluster_ids = ("new",)
    await asyncio.sleep(60)
    assert (ids(writer.aside), ids(writer.path)) == (["first", "second"], [])
    writer.write("later")
    await writer.file.saved()
    assert (ids(writer.aside), ids(writer.path)) == (["first", "second"], ["later"])
    assert read(writer.aside).content.cluster_ids == ()
    assert writer.aside.read_bytes().startswith(HEADER_2)


@in_virtual_time
async def test_setting_aside_is_completed_after_an_error_in_any_disk_operation(tmp_path):
    for number in count(1):
        (tmp_path / f"{number}").mkdir()
        writer = Writer(tmp_path / f"{number}")
        writer.write("saved")
        await writer.file.saved()
        writer.write("unsaved")
        writer.file.set_aside(writer.aside)
        writer.write("later")
        with failing(Disk(number, disk_full_error)) as disk, suppress(StorageError):
            await writer.file.saved()
        await writer.file.close()
        assert (ids(writer.aside), ids(writer.path)) == (["saved", "unsaved"], ["later"]), number
        if len(disk.calls) < number:
            break
