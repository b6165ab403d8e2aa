"""A client agent applies its saved routing policies after a restart, until it has current ones."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from svcmesh.catalog import policy_file
from svcmesh.catalog.catalog import Catalog, LocalNode
from svcmesh.catalog.policy_file import PolicyFile
from svcmesh.catalog.records import Kind
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.routing.definition import parse_policy
from tests.patience import until

NODE_ID = "aaaaaaaa-0000-0000-0000-000000000000"


class Run:
    """One run of a client agent."""

    def __init__(self, disk: GroupCommitter) -> None:
        node = LocalNode("n1", NODE_ID, "dc1", epoch=1, index_start=1, expects_peers=True)
        self.catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
        self.has_server = False
        self.file = PolicyFile(disk, self.catalog, has_server=lambda: self.has_server)
        self.file.start()

    @property
    def names(self) -> list[str]:
        return [row.record.id for row in self.catalog.view.routing]


def after_restart(work: Callable[[Run], Awaitable[None]]) -> list[str]:
    """Run `work` on an agent that had policies for db and web. Return those of the next run."""

    async def scenario() -> list[str]:
        disk = GroupCommitter(DataDir(None))
        first = Run(disk)
        for name in ("db", "web"):
            first.catalog.put_external("", parse_policy(name, {"FailOpen": True}))
        await first.file.save()
        second = Run(disk)
        await asyncio.wait_for(work(second), 10)
        await second.file.save()
        return Run(disk).names

    return asyncio.run(scenario())


def test_saved_policies_apply_without_a_server_and_are_not_replicated() -> None:
    async def work(run: Run) -> None:
        run.catalog.expect_no_peers()
        assert run.catalog.readiness.is_whole
        assert run.names == ["db", "web"]
        assert not list(run.catalog.external_records())

    assert after_restart(work) == ["db", "web"]


def test_a_sync_with_a_live_server_removes_deleted_policies_before_any_answer() -> None:
    async def work(run: Run) -> None:
        seen: list[list[str]] = []
        run.has_server = True
        run.catalog.readiness.when_ready(lambda: seen.append(run.names))
        run.catalog.put_external("", parse_policy("web", {"Weighted": True}))
        run.catalog.expect_no_peers()
        assert seen == [["web"]]

    assert after_restart(work) == ["web"]


def test_a_deletion_or_a_late_server_removes_a_saved_policy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(policy_file, "INTERVAL_S", 0.001)
    monkeypatch.setattr(policy_file, "LATE_SERVER_S", 0.005)

    async def work(run: Run) -> None:
        run.catalog.expect_no_peers()
        waiting = asyncio.create_task(run.file.await_current())
        run.catalog.delete_external("", Kind.ROUTING, "db")
        await until(lambda: run.names == ["web"])
        run.has_server = True
        await waiting
        assert run.names == []

    assert after_restart(work) == []
