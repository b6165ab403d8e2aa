"""Every procedure that moves, empties or replaces a journal survives a crash at any point.

One run copies the data directory after each disk operation. A catalog then starts on each copy.
`tests/simulation/scenarios/test_crash_points.py` does the same with whole agents.
"""

import asyncio
import shutil

import pytest
from msgspec.structs import replace

from svcmesh.catalog.external import journal_writer
from svcmesh.routing.definition import parse_policy
from tests.support.journals import read_journal_untrusted
from tests.svcmesh.catalog.datacenter import simulate
from tests.svcmesh.catalog.external.journals import (
    EXPIRED_S,
    JOURNAL_OF_1_2_0,
    NODE,
    check_statuses,
    cut_last_write,
)
from tests.svcmesh.lib.disk.faults import Disk, failing
from tests.svcmesh.queries.records import query_record


class CopyingDisk(Disk):
    """Collects each distinct state of the journals, with the policies acknowledged by then."""

    def __init__(self, directory):
        super().__init__(0, OSError)
        self._directory, self.acknowledged, self.states = directory, set(), {}

    def wrap(self, name):
        real = super().wrap(name)

        def call(*arguments, **options):
            try:
                return real(*arguments, **options)
            finally:
                self.copy()

        return call

    def copy(self):
        # A temporary file is never read.
        paths = sorted(path for path in self._directory.glob("*.*") if path.suffix != ".tmp")
        files = tuple((path.name, path.read_bytes()) for path in paths)
        self.states[files] = set(self.acknowledged)


async def prepare(dc, steps):
    """Leave the client `c` of cluster `a` with a journal that needs these steps."""
    catalog, journal = dc.start("c"), dc.root / "c" / "external.journal"
    catalog.note_cluster(("a",), has_servers=True)
    catalog.put_all_external([("db1", NODE), ("", parse_policy("deleted", {}))])
    await dc.set("c", "kept")
    await dc.delete("c", "deleted")
    await dc.set("c", "last")
    await dc.stop()
    if "damaged" in steps:
        cut_last_write(journal.parent)
    if "downgraded" in steps:
        journal.write_bytes(JOURNAL_OF_1_2_0 + journal.read_bytes().partition(b"\n")[2])
    if "policy file" in steps:
        journal.with_name("routing-dc1.journal").write_bytes(JOURNAL_OF_1_2_0)
    if "upgraded" in steps:
        journal.unlink()
    if "outdated" in steps:
        await asyncio.sleep(EXPIRED_S)


async def join(catalog, steps):
    catalog.note_cluster(("b",) if "moved" in steps else ("a",), has_servers=True)
    catalog.expect_no_peers(any_more=True)
    await catalog.flush()
    await asyncio.sleep(0.001)


@pytest.mark.parametrize("has_unsaved", [True, pytest.param(False, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "steps",
    [
        "compacted",
        "token replaced",
        "outdated",
        "damaged",
        "downgraded",
        "policy file",
        "policy file, upgraded",
        "moved",
        "outdated, moved",
        pytest.param("damaged, moved", marks=pytest.mark.slow),
        pytest.param("damaged, downgraded", marks=pytest.mark.slow),
    ],
)
def test_crash_loses_no_record_revives_none_and_mixes_no_clusters(
    tmp_path, monkeypatch, steps, has_unsaved
):
    directory, disk = tmp_path / "c", CopyingDisk(tmp_path / "c")
    saved = {"db", "web"} if "downgraded" in steps or "policy file" in steps else set()
    saved |= set() if "upgraded" in steps else {"kept"}

    async def run(dc):
        catalog = dc.start("c")
        if has_unsaved:
            catalog.put_external("", parse_policy("unsaved", {}))
        await join(catalog, steps)
        disk.acknowledged |= {"unsaved"} if has_unsaved else set()
        for token in ["secret", ""] * ("token replaced" in steps):
            catalog.put_external("", replace(query_record(), token=token))
            await catalog.flush()
        await dc.set("c", "new")
        disk.acknowledged.add("new")
        disk.copy()
        await dc.stop()

    async def check(dc, acknowledged):
        catalog = dc.start("c")
        await join(catalog, steps)
        policies = dc.policies("c").keys()
        assert acknowledged <= policies
        assert "deleted" not in policies
        assert not [*directory.glob("*.held")]
        assert not catalog.failures() or "damaged" in steps
        if "moved" in steps:
            assert (policies & saved, catalog.view.node("db1")) == (set(), None)
            files = [directory / name for name in catalog.warnings()]
            records = [read_journal_untrusted(path, datacenter="dc1") for path in files]
            assert saved <= {key.id for each in records for key, body in each.items() if body}
        else:
            assert saved <= policies
            if steps == "damaged":
                assert check_statuses(catalog) == {"damaged-journal": "critical"}
        await dc.stop()

    async def scenario(dc):
        await prepare(dc, steps)
        if "compacted" in steps:
            monkeypatch.setattr(journal_writer, "SPARE_ROWS", -100)
        with failing(disk):
            await run(dc)
        assert len(disk.states) > 3
        for files, acknowledged in disk.states.items():
            shutil.rmtree(directory)
            directory.mkdir(mode=0o700)
            for name, content in files:
                (directory / name).write_bytes(content)
            await check(dc, acknowledged)

    simulate(tmp_path, scenario)
