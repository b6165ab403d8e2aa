"""The data of cluster version 9 still loads: skipped indexes, and external records' writers.

The recorded server restored the snapshot of 1.11.3 in a new cluster, and wrote the key `restored`.
After `raft recover`, it wrote the key `recovered`, saved `backup.snap`, and restored that too.
"""

import json
import urllib.error

import pytest

from svcmesh.store.forwarding.archive import read_archive_untrusted
from tests.promises.recordings import extract, recordings
from tests.promises.responses import expect
from tests.promises.stored_data import cluster, read, snapshot_request


@pytest.fixture(params=recordings("recovered.tar.gz"), ids=lambda path: path.parent.name)
def stored(request, tmp_path):
    extract(request.param, tmp_path / "stored")
    return tmp_path / "stored"


def test_snapshot_has_the_skipped_indexes_and_the_writers_of_its_records(stored):
    with (stored / "backup.snap").open("rb") as file, read_archive_untrusted(file) as archive:
        assert len(archive.head()["skipped"]) == 2
        records, stamped = archive.external_records(), archive.stamped_records()
    assert {key: row.entry().body for key, row in stamped.rows.items()} == records != {}
    assert all(0 < row.seq <= stamped.versions[row.origin].through for row in stamped.rows.values())


@pytest.mark.interop
@pytest.mark.parametrize("is_new_cluster", [False, True])
def test_recovered_cluster_gives_the_recorded_responses(stored, tmp_path, is_new_cluster):
    with cluster(tmp_path if is_new_cluster else stored, ["s1"]) as agents:
        server = agents["s1"]
        if is_new_cluster:
            snapshot_request(server, (stored / "backup.snap").read_bytes())
        for path, recorded in json.loads((stored / "responses.json").read_text())["s1"].items():
            expect(server, path, recorded)
        indexes = {one["Key"]: one["ModifyIndex"] for one in read(server, "kv/?recurse")}
        assert indexes["recovered"] > indexes["restored"] + 2**24
        with pytest.raises(urllib.error.HTTPError, match="410"):
            read(server, f"kv/?recurse&changes&index={indexes['recovered'] - 1000}")
