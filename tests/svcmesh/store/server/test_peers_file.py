"""Parsing of `raft/peers.json`, and choosing the server that recovers the cluster."""

import json
from pathlib import Path

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.errors import StorageError
from svcmesh.raft.cluster_meta import NAMELESS, ClusterMeta, GroupId
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.peers_file import PeersFile, Verdict, verdict
from svcmesh.store.server.status import ServerStatus

A, B, C = (ServerId(name) for name in "abc")
OLD = ClusterMeta(GroupId("old"), 1)
NEW = ClusterMeta(GroupId("new"), 1, (GroupId("old"),))


def known(id_: str, host: str) -> KnownServer:
    return KnownServer(id_, id_, (host, 8300), 0, ServerLiveness.ALIVE)


def found(folder: Path, content: object) -> PeersFile:
    (folder / "peers.json").write_text(json.dumps(content))
    file = PeersFile.find(folder)
    assert file is not None
    return file


def test_servers_are_listed_by_id_or_legacy_address(tmp_path: Path) -> None:
    by_id = found(tmp_path, [{"id": "a", "address": "10.0.0.1:8300", "non_voter": False}])
    assert by_id.lists(known("a", "10.9.9.9"))
    assert not by_id.lists(known("b", "10.0.0.1"))
    by_address = found(tmp_path, ["10.0.0.1:8300", "[fd00:0::1]:8300"])
    assert by_address.lists(known("b", "10.0.0.1"))
    assert by_address.lists(known("b", "fd00::1"))
    by_address.done()
    assert PeersFile.find(tmp_path) is None


def test_lists_all_requires_every_voter(tmp_path: Path) -> None:
    file = found(tmp_path, [{"id": "a"}, "10.0.0.2:8300"])
    servers = {"b": known("b", "10.0.0.2")}
    assert file.lists_all(Membership.of({A, B}), servers)
    assert not file.lists_all(Membership.of({A, B, C}), servers)


@pytest.mark.parametrize("content", ["", "{}", "[]", "[{}]", "[7]", '[{"address": "x"}]'])
def test_file_without_servers_is_rejected_with_an_example(tmp_path: Path, content: str) -> None:
    (tmp_path / "peers.json").write_text(content)
    with pytest.raises(StorageError, match="Expected a list of the surviving servers, as in"):
        PeersFile.find(tmp_path)


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ('{"id": "a"}', "not a JSON array"),
        ('"10.0.0.1:8300"', "not a JSON array"),
        ('[{"id": 7}]', 'has no "id" string'),
        ('["10.0.0.1"]', "has no port"),
        ('[{"id": "a"},]', "trailing comma"),
    ],
)
def test_format_error_is_reported_as_such(tmp_path: Path, content: str, expected: str) -> None:
    (tmp_path / "peers.json").write_text(content)
    with pytest.raises(StorageError, match=expected):
        PeersFile.find(tmp_path)


def test_node_id_may_be_in_upper_case(tmp_path: Path) -> None:
    id_ = "adf4238a-882b-9ddc-4a9d-5b6758e4159e"
    assert found(tmp_path, [{"id": id_.upper()}]).lists(known(id_, "10.0.0.1"))


def left(
    end: tuple[int, int] | None, charter: ClusterMeta = OLD, *, has_file: bool = True
) -> ServerStatus:
    return ServerStatus(end is not None, charter, end or (0, 0), has_peers_file=has_file)


def test_only_survivor_recovers() -> None:
    assert verdict(A, (3, 10), OLD, {}) is Verdict.GO_ON


def test_survivor_with_newest_log_recovers_and_others_rejoin() -> None:
    assert verdict(A, (3, 10), OLD, {B: left((2, 90))}) is Verdict.GO_ON
    assert verdict(A, (3, 10), OLD, {B: left((3, 11))}) is Verdict.WAIT
    # The server ID breaks ties.
    assert verdict(A, (3, 10), OLD, {B: left((3, 10))}) is Verdict.WAIT
    assert verdict(B, (3, 10), OLD, {A: left((3, 10))}) is Verdict.GO_ON
    assert verdict(A, (3, 10), OLD, {B: left((4, 12), NEW, has_file=False)}) is Verdict.START_OVER


def test_server_without_cluster_id_rejoins_recovered_cluster() -> None:
    assert verdict(A, (3, 10), NAMELESS, {B: left((4, 12), NEW)}) is Verdict.START_OVER


def test_recovery_waits_until_all_listed_servers_are_ready() -> None:
    assert verdict(A, (3, 10), OLD, {B: None}) is Verdict.WAIT
    assert verdict(A, (3, 10), OLD, {B: left((1, 1), has_file=False)}) is Verdict.WAIT
    assert verdict(A, (3, 10), OLD, {B: left(None, NAMELESS, has_file=False)}) is Verdict.GO_ON
