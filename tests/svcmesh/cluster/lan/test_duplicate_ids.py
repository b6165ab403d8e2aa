"""A copy of a host stays out of the pool once the running original has confirmed the duplicate."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock

import msgspec
import pytest

from gossip.serf.events import (
    Member,
    MemberStatus,
    UserPayloadReceived,
)
from gossip.types import Address, Incarnation, MemberName
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan import duplicate_ids
from svcmesh.cluster.lan.duplicate_ids import (
    JOIN_S,
    NOTICE_INTERVAL_S,
    PREFIX,
    TAG_S,
    DuplicateIds,
    Identity,
    validated,
)
from svcmesh.diagnostics.detectors.pool import duplicate_id_problems
from svcmesh.diagnostics.member_summary import summarize_members
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.support import virtual
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    FAILED,
    client,
    server,
)


class Host:
    def __init__(
        self,
        name: str,
        host: str,
        disk: GroupCommitter | None = None,
        *,
        node_id: str = "id",
        is_established: bool = False,
        is_server: bool = False,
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
            is_server=is_server,
            is_established=is_established,
            leave=self.leave,
            restart=self.restart,
        )

    def connect(self, other: Host) -> None:
        def reply(payload: bytes) -> None:
            self.ids.receive(UserPayloadReceived(payload, other.address))

        self.pool.send_payload = lambda _, payload, by_stream: other.ids.receive(
            UserPayloadReceived(payload, self.address, reply)
        )

    async def see(self, other: Host) -> None:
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


@pytest.mark.parametrize("name", ["s1", "s2"])
async def test_copy_that_has_only_met_clients_withdraws(tmp_path: Path, name: str) -> None:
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
    assert copy.leave.called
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


ORIGINAL = Identity("id", "s1", Address("10.0.0.1", 8301))
TWIN = client("s1", id="id")


def notice(sender=ORIGINAL, *, reply=None, is_confirmation=False):
    body = msgspec.json.encode({"sender": sender, "is_confirmation": is_confirmation})
    return UserPayloadReceived(PREFIX + body, sender.address, reply)


def disk_with(original=None, *, root="data", error=None):
    return Mock(
        data_dir=Mock(root=root, load=lambda *_: original), commit=AsyncMock(side_effect=error)
    )


@in_virtual_time
@pytest.mark.parametrize(
    ("is_server", "peers", "offered", "yields"),
    [
        (False, [], [TWIN], True),
        (False, [], [client("s1", FAILED, id="id")], False),
        (True, [], [TWIN], False),
        (True, [], [TWIN, client("c")], True),
        (False, [client("c")], [TWIN], False),
        (False, [client("c")], [TWIN, server("s")], True),
        (False, [server("s")], [TWIN, server("s")], False),
    ],
)
async def test_agent_is_the_copy_only_if_it_is_outside_the_main_part_of_the_cluster(
    is_server, peers, offered, yields
):
    host = Host("copy", "10.0.0.2", is_server=is_server)
    host.pool.members, host.pool.present_count = lambda: peers, lambda: 1 + len(peers)
    host.ids.inspect(offered)
    host.ids.receive(notice(is_confirmation=True))
    assert bool(host.ids.refusal) is yields


@in_virtual_time
async def test_notices_are_paced_and_a_late_confirmation_is_ignored():
    host = Host("copy", "10.0.0.2")
    for _ in range(2):
        host.ids.inspect([TWIN, TWIN])
        await asyncio.sleep(2 * NOTICE_INTERVAL_S)
    host.ids.receive(notice(is_confirmation=True))
    assert (host.pool.send_payload.call_count, host.ids.refusal) == (2, None)


@in_virtual_time
async def test_only_an_original_confirms_and_only_for_another_agent_with_its_id():
    Host("s1", "10.0.0.1").ids.receive(notice(reply=pytest.fail))
    Host("s2", "10.0.0.2", node_id="other").ids.receive(notice(reply=pytest.fail))
    Host("copy", "10.0.0.2", disk_with(ORIGINAL)).ids.receive(notice(reply=pytest.fail))
    host = Host("s2", "10.0.0.2")
    host.ids.receive(notice(reply=None))
    assert host.tags == {"id": "id"}


@in_virtual_time
async def test_each_notice_extends_the_report_of_a_copy():
    host = Host("s2", "10.0.0.2")
    for _ in range(2):
        host.ids.receive(notice(reply=Mock()))
        await asyncio.sleep(TAG_S - 1)
    assert host.tags["duplicate"] == "10.0.0.1:8301 s1"


@in_virtual_time
@pytest.mark.parametrize(
    ("name", "listed"),
    [
        ("copy", client("other")),
        ("copy", client("s1", id=None)),
        ("copy", client("s1", FAILED)),
        ("copy", client("former", host="10.0.0.2")),
        ("s1", client("s1", host="10.0.0.2")),
    ],
)
async def test_other_member_entries_do_not_let_a_copy_join(name, listed):
    ids = Host(name, "10.0.0.2", disk_with(ORIGINAL)).ids
    ids.inspect([listed])
    assert (bool(ids.refusal), ids.is_withdrawing) == (True, False)


@in_virtual_time
@pytest.mark.parametrize(
    ("disk", "size", "restarts"),
    [({}, 2, 1), ({}, 1, 0), ({"root": None}, 2, 0), ({"error": StorageError("full")}, 2, 0)],
)
async def test_copy_restarts_only_if_it_has_joined_and_has_saved_the_confirmation(
    disk, size, restarts
):
    host = Host("copy", "10.0.0.2", disk_with(**disk))
    host.ids.inspect([TWIN, host.member])
    host.pool.present_count = lambda: size
    for _ in range(2):
        host.ids.receive(notice(is_confirmation=True))
    host.ids.inspect([host.member])
    await asyncio.sleep(2 * JOIN_S)
    assert host.restart.call_count == restarts


@in_virtual_time
async def test_listed_copy_admits_members_only_for_the_duration_of_a_join():
    host = Host("copy", "10.0.0.2", disk_with(ORIGINAL))
    host.ids.inspect([host.member, host.member])
    await asyncio.sleep(JOIN_S / 2)
    host.pool.present_count = lambda: 2
    await asyncio.sleep(JOIN_S)
    assert (host.restart.call_count, host.ids.is_withdrawing) == (1, False)


def test_identity_needs_a_port_and_an_address_without_a_zone():
    assert validated(Identity("id", "n", ("::1", 65535)))
    for address in ("::1", 0), ("::1", 65536), ("fe80::1%eth0", 1):
        with pytest.raises(ValueError, match="expected an IP address and a port"):
            validated(Identity("id", "n", address))
