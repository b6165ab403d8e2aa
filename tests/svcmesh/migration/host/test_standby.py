import asyncio
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from gossip.types import Address, Peer
from svcmesh.catalog.records import HealthStatus
from svcmesh.cluster.common.peers import LAN_FILES, SavedPeers, pack_peers, unpack_peers
from svcmesh.config import AgentConfig, load_config
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.migration.host.handover import Go, Handover, LastCheckResult, LiveServer
from svcmesh.migration.host.ports import PortError
from svcmesh.migration.host.standby import StandbyAgent, takes_over
from svcmesh.services.persistence import REGISTRATIONS, load_persisted
from tests.support.kernel_features import needs_boot_id
from tests.svcmesh.migration.host.recorded import CHECKS, NODE_ID, TOKEN, WORKER, write_consul_dir

OTHER = WORKER | {"Service": WORKER["Service"] | {"ID": "late"}}


@pytest.fixture
def gossip_port() -> Iterator[socket.socket]:
    """A port that stands for the Consul agent's, held until the test closes it."""
    with socket.create_server(("127.0.0.1", 0)) as held:
        yield held


def configured(tmp_path: Path, port: int, **more: object) -> AgentConfig:
    flags = {
        "data-dir": str(tmp_path / "own"), "bind": "127.0.0.1", "serf-lan-port": str(port),
        "dns-port": "-1", "http-port": "-1", "node": "web-1", **more,
        "hcl": [f'consul {{ servers = ["127.0.0.1"] data_dir = "{tmp_path}/consul" }}'],
    }  # fmt: skip
    return load_config(flags, [])


def opened(config: AgentConfig) -> DataDir:
    return DataDir(config.data_dir, journaled=REGISTRATIONS)


def port_of(held: socket.socket) -> int:
    port: int = held.getsockname()[1]
    return port


async def test_last_moment_registrations_are_migrated(
    tmp_path: Path, gossip_port: socket.socket
) -> None:
    directory = write_consul_dir(tmp_path / "consul")
    config = configured(tmp_path, port_of(gossip_port))
    data_dir = opened(config)
    standby = StandbyAgent(config, data_dir)
    waiting = asyncio.create_task(standby.wait())
    await asyncio.sleep(0.05)
    assert not waiting.done()
    write_consul_dir(directory, services=(OTHER,), checks=())
    (directory / "checks/0000").unlink()
    Handover(tmp_path / "own").set_go(Go(time.time()))
    gossip_port.close()
    await waiting
    assert takes_over(config)
    standby.take_over()
    assert not takes_over(config)
    data_dir.close()
    kept = load_persisted(opened(config))
    assert [one.id for one in kept.services] == ["late"]
    assert "service:worker-7" not in [one.id for one in kept.checks]
    own = tmp_path / "own"
    assert (own / "node-id").read_text() == NODE_ID
    assert TOKEN in (own / "acl-tokens.json").read_text()
    assert (own / "serf/local.keyring").read_bytes() == (
        directory / "serf/local.keyring"
    ).read_bytes()


async def test_damaged_token_file_that_is_deleted_before_the_takeover_leaves_no_copy(
    tmp_path, gossip_port
):
    tokens = write_consul_dir(tmp_path / "consul") / "acl-tokens.json"
    tokens.write_text("{")
    config = configured(tmp_path, port_of(gossip_port))
    standby = StandbyAgent(config, opened(config))
    tokens.unlink()
    standby.take_over()
    assert not (tmp_path / "own/acl-tokens.json").exists()
    assert (tmp_path / "own/serf/local.keyring").exists()


@needs_boot_id
async def test_checks_start_with_their_last_consul_results(
    tmp_path: Path, gossip_port: socket.socket
) -> None:
    write_consul_dir(tmp_path / "consul")
    config = configured(tmp_path, port_of(gossip_port))
    standby = StandbyAgent(config, data_dir := opened(config))
    results = {"web": LastCheckResult(HealthStatus.PASSING, "200 OK")}
    Handover(tmp_path / "own").set_go(Go(time.time(), results))
    standby.take_over()
    states = {one.check_id: one for one in load_persisted(data_dir).last_states}
    assert (states["web"].status, states["web"].output) == (HealthStatus.PASSING, "200 OK")
    assert states["web"].boot, "the boot ID keeps it valid without an expiration time"
    assert states["service:worker-7"].expires_utc == 4_000_000_000


S1 = Peer("s1", Address("10.0.0.1", 8301))
EARLIER_PEERS = SavedPeers([Peer("c1", Address("10.0.0.2", 8301))], node_ids={})


@pytest.mark.parametrize(
    ("servers", "expected"),
    [
        ((LiveServer(*S1, "one"),), SavedPeers([S1], servers={"s1"}, node_ids={"s1": "one"})),
        ((), EARLIER_PEERS),
    ],
)
def test_svcmesh_servers_replace_the_peers_of_an_earlier_migration(tmp_path, servers, expected):
    write_consul_dir(tmp_path / "consul")
    config = configured(tmp_path, 8301)
    standby = StandbyAgent(config, data_dir := opened(config))
    data_dir.commit({LAN_FILES.peers: pack_peers(EARLIER_PEERS)})
    Handover(tmp_path / "own").set_go(Go(time.time(), servers=servers))
    standby.take_over()
    assert data_dir.load(LAN_FILES.peers, unpack_peers) == expected


async def test_corrupt_file_is_logged_during_the_takeover(
    tmp_path: Path, gossip_port: socket.socket, caplog: pytest.LogCaptureFixture
) -> None:
    (write_consul_dir(tmp_path / "consul") / "services/ffff").write_text("{")
    config = configured(tmp_path, port_of(gossip_port))
    StandbyAgent(config, opened(config)).take_over()
    assert "services/ffff in Consul's data directory is corrupt" in caplog.text


async def test_free_ports_are_not_taken_without_the_signal(
    tmp_path: Path, gossip_port: socket.socket
) -> None:
    write_consul_dir(tmp_path / "consul")
    config = configured(tmp_path, port_of(gossip_port))
    standby = StandbyAgent(config, opened(config))
    gossip_port.close()
    waiting = asyncio.create_task(standby.wait())
    await asyncio.sleep(0.05)
    assert not waiting.done()
    Handover(tmp_path / "own").set_go(Go(time.time()))
    await waiting


async def test_unreadable_consul_files_are_copied_by_the_command(
    tmp_path: Path, gossip_port: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = write_consul_dir(tmp_path / "consul")
    config = configured(tmp_path, port_of(gossip_port))

    def refused(path: Path, _: object) -> bytes:
        if directory in path.parents:
            raise PermissionError(13, "Permission denied")
        return path.read_bytes()

    monkeypatch.setattr("svcmesh.migration.host.consul_dir.read_limited", refused)
    data_dir, handover = opened(config), Handover(tmp_path / "own")
    standby = StandbyAgent(config, data_dir)
    waiting = asyncio.create_task(standby.wait())
    await asyncio.sleep(0)
    assert handover.waiting is not None
    handover.set_go(Go(time.time()))
    gossip_port.close()
    while not handover.wants_copy:  # noqa: ASYNC110 -- polls like the command
        await asyncio.sleep(0.001)
    files = {path.relative_to(directory) for path in directory.rglob("*") if path.is_file()}
    handover.put_copy({str(name): (directory / name).read_bytes() for name in files})
    await waiting
    standby.take_over()
    assert [one.id for one in load_persisted(data_dir).services] == ["worker-7"]
    assert not handover.copy.exists()


def test_unbindable_port_is_reported_at_startup(tmp_path: Path) -> None:
    write_consul_dir(tmp_path / "consul")
    config = configured(tmp_path, 8301, **{"serf-lan-bind": "192.0.2.1"})
    with pytest.raises(PortError, match=r"192\.0\.2\.1:8301: Cannot assign"):
        StandbyAgent(config, opened(config))


def test_missing_consul_directory_is_reported_at_startup(tmp_path: Path) -> None:
    config = configured(tmp_path, 8301)
    with pytest.raises(StorageError, match="not a Consul data directory"):
        StandbyAgent(config, opened(config))


def test_rolled_back_host_is_migrated_from_scratch(tmp_path: Path) -> None:
    write_consul_dir(tmp_path / "consul", checks=CHECKS[:1])
    config = configured(tmp_path, 8301)
    StandbyAgent(config, data_dir := opened(config)).take_over()
    data_dir.close()
    Handover(tmp_path / "own").mark_rolled_back()
    assert takes_over(config)
    (tmp_path / "consul/services/0000").unlink()
    StandbyAgent(config, data_dir := opened(config)).take_over()
    assert [*load_persisted(data_dir).services] == []
