"""The data directories and snapshots that `stored_data.py` recorded still load completely."""

import json

import pytest

from tests.promises.recordings import extract, recordings
from tests.promises.responses import expect, extends
from tests.promises.stored_data import LOCAL_READS, cluster, snapshot_request

ARCHIVES = recordings("cluster.tar.gz")


@pytest.fixture(params=ARCHIVES, ids=lambda path: path.parent.name)
def stored(request, tmp_path):
    extract(request.param, tmp_path / "stored")
    return tmp_path / "stored"


@pytest.mark.parametrize(
    ("new", "is_kept"),
    [([{"A": 1, "B": 2}], True), ([{"A": 2}], False), ([{}], False), ([], False), (None, False)],
)
def test_response_may_only_gain_fields(new, is_kept):
    assert extends(new, [{"A": 1}]) is is_kept


@pytest.mark.interop
def test_data_directories_give_the_recorded_responses(stored):
    with cluster(stored) as agents:
        for name, responses in json.loads((stored / "responses.json").read_text()).items():
            for path, recorded in responses.items():
                expect(agents[name], path, recorded)


@pytest.mark.interop
def test_snapshot_gives_the_recorded_responses_in_a_new_cluster(stored, tmp_path):
    with cluster(tmp_path, ["s1"]) as agents:
        snapshot_request(agents["s1"], (stored / "backup.snap").read_bytes())
        for path, recorded in json.loads((stored / "responses.json").read_text())["s1"].items():
            if path not in LOCAL_READS:
                expect(agents["s1"], path, recorded)
