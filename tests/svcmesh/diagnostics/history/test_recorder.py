"""Tests change history across agent restarts."""

import time
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_log import ChangeKind
from svcmesh.catalog.history.hosted import HOSTED_MAX
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import Body, CheckRecord, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged, ViewChange
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.history import recorder
from svcmesh.diagnostics.history.recorder import FILE, HistoryRecorder
from tests.support.builders import new_change_log
from tests.support.patience import until

N1, N2 = NodeId("id-1"), NodeId("id-2")
WEB = ServiceRecord("web-1", "web", port=80, meta={"version": "1"})
FAILING = CheckRecord("c", "HTTP", "critical", "no disk", service_id="web-1", service_name="web")
PASSING = replace(FAILING, status="passing", output="")


class Run:
    """One run of the agent on n1, whose catalog also contains n2."""

    def __init__(self, data_dir: Path | None) -> None:
        self.view = CatalogView(local_node_id=N1, datacenter="dc1", index_start=1)
        self.log = new_change_log(started_utc=time.time())
        self.recorder = HistoryRecorder(
            self.log, self.view, Readiness(Sync.COMPLETE), node="n1", data_dir=data_dir
        )
        for node_id, name in ((N1, "n1"), (N2, "n2")):
            self.put(node_id, NodeRecord(name, "10.0.0.1", "dc1"), is_synced=False)
            self.apply(NodeBound(node_id, name, is_alive=True), is_synced=False)

    def apply(self, change: ViewChange, *, is_synced: bool) -> None:
        self.view.apply(change)
        self.log.note(change, is_synced=is_synced, now_utc=time.time())

    def put(
        self, node_id: NodeId, new: Body, old: Body | None = None, *, is_synced: bool = True
    ) -> None:
        key = body_key(new)
        self.apply(RecordChanged(OwnNode(node_id), key.kind, key.id, old, new), is_synced=is_synced)

    def history(self) -> list[str]:
        return [
            " ".join(filter(None, (one.what, one.node, one.service, one.old, one.new)))
            for one in reversed(list(self.log.latest()))
        ]


async def started_run(data_dir: Path) -> Run:
    run = Run(data_dir)
    run.recorder.start()
    await until((data_dir / FILE).exists)
    return run


async def test_restart_restores_history_and_records_the_downtime(tmp_path: Path) -> None:
    first = await started_run(tmp_path)
    first.put(N2, WEB)
    first.put(N2, PASSING)
    first.put(N2, FAILING, PASSING)
    await first.recorder.close()

    second = Run(tmp_path)
    second.put(N2, replace(WEB, meta={"version": "2"}), is_synced=False)
    second.put(N2, PASSING, is_synced=False)
    second.recorder.start()
    await until(lambda: len(second.history()) == 4)
    assert second.history() == [
        "registered n2 web 1",
        "health n2 web passing critical",
        "agent away n1",
        "health n2 web critical passing",
    ]
    await second.recorder.close()
    tallies = [one for _, one in second.log.after(0) if one.what is ChangeKind.TALLY]
    assert [(one.service, one.old, one.new) for one in tallies if one.was_present] == [
        ("web", '{"1":1}', '{"2":1}'),
    ]  # fmt: skip


async def test_failure_time_survives_a_restart(tmp_path: Path) -> None:
    first = await started_run(tmp_path)
    first.put(N2, WEB)
    first.put(N2, FAILING)
    (failed,) = first.log.of(OwnNode(N2), "c")
    await first.recorder.close()
    second = Run(tmp_path)
    second.put(N2, WEB, is_synced=False)
    second.put(N2, FAILING, is_synced=False)
    (known,) = second.log.of(OwnNode(N2), "c")
    assert known == failed


async def test_history_is_kept_in_memory_without_a_data_dir() -> None:
    run = Run(None)
    run.recorder.start()
    run.put(N2, WEB)
    await run.recorder.close()
    assert run.history() == ["registered n2 web 1"]


async def test_disk_error_does_not_affect_in_memory_history(tmp_path: Path) -> None:
    (tmp_path / FILE).mkdir()
    run = Run(tmp_path)
    run.recorder.start()
    run.put(N2, WEB)
    await run.recorder.close()
    assert run.history() == ["registered n2 web 1"]


async def test_host_suspension_is_recorded_as_downtime(monkeypatch: pytest.MonkeyPatch) -> None:
    hours = count(step=3600.0)
    monkeypatch.setattr(recorder, "boot_time", lambda: next(hours))
    monkeypatch.setattr(recorder, "WRITE_S", 0.01)
    run = Run(None)
    run.recorder.start()
    await until(run.history)
    await run.recorder.close()
    (away, *_) = [one for one in run.log.latest() if one.what is ChangeKind.AWAY]
    assert round(away.at_utc - away.first_utc) == 3600


@pytest.mark.parametrize("is_rewritten", [False, True])
async def test_instances_of_a_failed_host_are_saved_up_to_a_limit_and_stay_out_of_the_log(
    tmp_path: Path, is_rewritten: bool
) -> None:
    first = await started_run(tmp_path)
    for number in range(HOSTED_MAX + 1):
        first.put(N2, replace(WEB, id=f"web-{number}"), is_synced=False)
    first.put(N1, WEB, is_synced=False)
    first.put(N1, FAILING)
    first.put(N2, CheckRecord("disk", "disk", "critical", "full"))
    if is_rewritten:
        (tmp_path / FILE).unlink()
    await first.recorder.close()

    log = Run(tmp_path).log
    assert [one.node for one in log.hosted.records()] == ["n2"] * HOSTED_MAX
    assert ChangeKind.HOSTED not in {one.what for _, one in log.after(0)}
