"""A copy of a host stays out of the pool once the running original has confirmed the duplicate."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import msgspec
import pytest

from gossip.serf.events import Member, MemberStatus, UserPayloadReceived
from gossip.types import Address, Incarnation, MemberName
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan import duplicate_ids
from svcmesh.cluster.lan.duplicate_ids import PREFIX, TAG_S, DuplicateIds, Identity
from svcmesh.diagnostics.detectors.pool import duplicate_id_problems
from svcmesh.diagnostics.member_summary import summarize_members
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import run_sliced
from tests import virtual


class Host:
    def __init__(
        self,
        name: str,
        host: str,
        disk: GroupCommitter | None = None,
        *,
        node_id: str = "id",
        is_established: bool = False,
    ) -> None:
        self.address, self.tags = Address(host, 8301), {"id": node_id}
        self.member = Member(
            MemberName(name), self.address, self.tags, MemberStatus.ALIVE, Incarnation(1), b""
        )
        self.pool = MagicMock(present_count=lambda: 1, set_tag=self.tags.__setitem__)
        self.disk = disk or GroupCommitter(DataDir(None))
        self.leave, self.restart = AsyncMock(), MagicMock()
        self.ids = DuplicateIds(
            Identity(node_id, name, self.address),
            self.pool,
            self.disk,
            is_server=False,
            is_established=is_established,
            leave=self.leave,
            restart=self.restart,
        )

    def connect(self, other: "Host") -> None:
        def reply(payload: bytes) -> None:
            self.ids.receive(UserPayloadReceived(payload, other.address))

        self.pool.send_payload = lambda _, payload, by_stream: other.ids.receive(
            UserPayloadReceived(payload, self.address, reply)
        )

    async def see(self, other: "Host") -> None:
        self.ids.inspect([other.member])
        await asyncio.sleep(1)


def test_copy_refuses_across_restarts_until_either_has_a_new_id() -> None:
    async def main() -> None:
        original, copy = Host("s1", "10.0.0.1"), Host("copy", "10.0.0.2")
        copy.connect(original)
        await copy.see(original)
        await copy.ids.close()
        assert original.ids.refusal is None
        assert Host("copy", "10.0.0.2", copy.disk, node_id="new").ids.refusal is None
        restarted = Host("copy", "10.0.0.2", copy.disk)
        assert "Member 's1' has conflicting node ID 'id'" in str(restarted.ids.refusal)
        await restarted.see(Host("s1", "10.0.0.1", node_id="new"))
        assert restarted.ids.refusal is None
        assert Host("copy", "10.0.0.2", copy.disk).ids.refusal is None

    virtual.run(main())


@pytest.mark.parametrize(("responds", "is_established"), [(False, False), (True, True)])
def test_moved_host_and_returning_original_are_not_copies(
    responds: bool, is_established: bool
) -> None:
    async def main() -> None:
        host, other = Host("a", "10.0.0.1", is_established=is_established), Host("b", "10.0.0.2")
        if responds:
            host.connect(other)
        await host.see(other)
        assert host.ids.refusal is None
        await host.ids.close()

    virtual.run(main())


def test_doctor_reports_the_copy_while_it_runs() -> None:
    async def reported(original: Host) -> list[str]:
        summary = await run_sliced(summarize_members([original.member]))
        found = duplicate_id_problems(summary.duplicates, ResultFilter(EVERYTHING))
        return [problem.text.partition(",")[0] for problem in found]

    async def main() -> None:
        original, copy = Host("s1", "10.0.0.1"), Host("copy", "10.0.0.2")
        copy.connect(original)
        await copy.see(original)
        await asyncio.sleep(3 * TAG_S)
        assert await reported(original) == [
            "the agent copy at 10.0.0.2:8301 has the same node ID as s1"
        ]
        await copy.ids.close()
        await asyncio.sleep(TAG_S + 1)
        assert await reported(original) == []

    virtual.run(main())


@pytest.mark.parametrize(("name", "leaves"), [("s1", False), ("copy", True)])
async def test_copy_that_has_only_met_clients_withdraws(
    tmp_path: Path, name: str, leaves: bool
) -> None:
    original, copy = (
        Host("s1", "10.0.0.1"),
        Host(name, "10.0.0.2", GroupCommitter(DataDir(tmp_path))),
    )
    restarted = asyncio.Event()
    copy.restart.side_effect = restarted.set
    copy.connect(original)
    original.tags["role"] = "consul"
    copy.pool.present_count = lambda: 2
    copy.ids.inspect([original.member])
    await asyncio.wait_for(restarted.wait(), 30)
    assert copy.leave.called is leaves
    await asyncio.gather(copy.ids.close(), original.ids.close())
    copy.disk.data_dir.close()


@pytest.mark.parametrize(
    "body", [b"", b"\xff", b'{"sender": {"node_id": "id", "name": "n", "address": ["x", 1]}}']
)
def test_malformed_notice_is_ignored(body: bytes) -> None:
    host = Host("s1", "10.0.0.1")
    host.ids.receive(UserPayloadReceived(PREFIX + body, host.address, pytest.fail))
    assert host.tags == {"id": "id"}


async def test_copy_that_a_peer_lists_joins_in_order_to_leave(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(duplicate_ids, "JOIN_S", 0.0)
    data_dir, restarted = DataDir(tmp_path), asyncio.Event()
    original = Identity("id", "s1", Address("10.0.0.1", 8301))
    data_dir.commit({duplicate_ids.FILE: msgspec.json.encode(original)})
    copy = Host("copy", "10.0.0.2", GroupCommitter(data_dir))
    copy.restart.side_effect = restarted.set
    copy.ids.inspect([copy.member])
    assert copy.ids.is_withdrawing
    copy.pool.present_count = lambda: 2
    await asyncio.wait_for(restarted.wait(), 30)
    assert copy.leave.called
    data_dir.close()
