"""Parsing of `raft/peers.json`, and choosing the server that recovers the cluster."""

import json
from pathlib import Path

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.errors import StorageError
from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterId, ClusterMeta
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.peers_file import PeersFile, RecoveryAction, choose_recovery_action
from svcmesh.store.server.status import ServerStatus

A, B, C = (ServerId(name) for name in "abc")
OLD = ClusterMeta(ClusterId("old"), 1)
NEW = ClusterMeta(ClusterId("new"), 1, (ClusterId("old"),))


def known(id_: str, host: str) -> KnownServer:
    return KnownServer(id_, id_, (host, 8300), 0, ServerLiveness.ALIVE)


def found(directory: Path, content: object) -> PeersFile:
    (directory / "peers.json").write_text(json.dumps(content))
    file = PeersFile.find(directory)
    assert file is not None
    return file


def test_servers_are_listed_by_id_or_legacy_address(tmp_path: Path) -> None:
    by_id = found(tmp_path, [{"id": "a", "address": "10.0.0.1:8300", "non_voter": False}])
    assert by_id.lists(known("a", "10.9.9.9"))
    assert not by_id.lists(known("b", "10.0.0.1"))
    by_address = found(tmp_path, ["10.0.0.1:8300", "[fd00:0::1]:8300"])
    assert by_address.lists(known("b", "10.0.0.1"))
    assert by_address.lists(known("b", "fd00::1"))
    by_address.remove()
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
    end: tuple[int, int] | None, cluster_meta: ClusterMeta = OLD, *, has_file: bool = True
) -> ServerStatus:
    return ServerStatus(end is not None, cluster_meta, end or (0, 0), has_peers_file=has_file)


def test_only_survivor_recovers() -> None:
    assert choose_recovery_action(A, (3, 10), OLD, {}) is RecoveryAction.GO_ON


def test_survivor_with_newest_log_recovers_and_others_rejoin() -> None:
    assert choose_recovery_action(A, (3, 10), OLD, {B: left((2, 90))}) is RecoveryAction.GO_ON
    assert choose_recovery_action(A, (3, 10), OLD, {B: left((3, 11))}) is RecoveryAction.WAIT
    # The server ID breaks ties.
    assert choose_recovery_action(A, (3, 10), OLD, {B: left((3, 10))}) is RecoveryAction.WAIT
    assert choose_recovery_action(B, (3, 10), OLD, {A: left((3, 10))}) is RecoveryAction.GO_ON
    assert (
        choose_recovery_action(A, (3, 10), OLD, {B: left((4, 12), NEW, has_file=False)})
        is RecoveryAction.START_OVER
    )


def test_server_without_cluster_id_rejoins_recovered_cluster() -> None:
    assert (
        choose_recovery_action(A, (3, 10), NO_CLUSTER_META, {B: left((4, 12), NEW)})
        is RecoveryAction.START_OVER
    )


def test_recovery_waits_until_all_listed_servers_are_ready() -> None:
    assert choose_recovery_action(A, (3, 10), OLD, {B: None}) is RecoveryAction.WAIT
    assert (
        choose_recovery_action(A, (3, 10), OLD, {B: left((1, 1), has_file=False)})
        is RecoveryAction.WAIT
    )
    assert (
        choose_recovery_action(A, (3, 10), OLD, {B: left(None, NO_CLUSTER_META, has_file=False)})
        is RecoveryAction.GO_ON
    )
