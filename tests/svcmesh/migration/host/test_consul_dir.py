from pathlib import Path

import pytest

from svcmesh.catalog.records import HealthStatus, MeshServiceRecord, TaggedAddress
from svcmesh.errors import StorageError
from svcmesh.migration.host.consul_dir import read_consul_dir
from svcmesh.services.definitions.checks import Maintenance, Ttl
from svcmesh.services.persistence import LastState
from svcmesh.services.probes.http import HttpProbe
from tests.svcmesh.migration.host.recorded import (
    NODE_ID,
    SIDECAR,
    WORKER,
    check,
    write_consul_dir,
)


def test_services_and_checks_are_read_as_they_were_registered(tmp_path: Path) -> None:
    state = read_consul_dir(write_consul_dir(tmp_path))
    (service,) = state.services
    assert (state.node_id, state.unsupported) == (NODE_ID, ())
    assert (service.id, service.name, service.record.tags) == ("worker-7", "worker", ("blue",))
    assert service.record.tagged_addresses == {"lan": TaggedAddress("127.0.0.11", 5)}
    assert service.record.weight_passing == 3
    ttl, web, of_service, of_node = state.checks
    assert (ttl.source, ttl.service_id, ttl.name) == (
        Ttl(600.0), "worker-7", "name of service:worker-7",
    )  # fmt: skip
    assert isinstance(web.source, HttpProbe)
    assert web.source.header == (("X", ("y",)),)
    assert (web.interval_s, web.timeout_s, web.deregister_after_s) == (2.0, 1.0, 5400.0)
    assert (of_service.source, of_service.notes) == (Maintenance(), "why")
    assert (of_node.id, of_node.service_id) == ("_node_maintenance", "")


def test_sidecar_keeps_its_port_and_parent_service(tmp_path: Path) -> None:
    (sidecar,) = read_consul_dir(write_consul_dir(tmp_path, services=(SIDECAR,))).services
    assert isinstance(sidecar.record, MeshServiceRecord)
    assert (sidecar.record.stands_for, sidecar.record.port) == ("side", 21000)
    assert sidecar.is_sidecar


def test_ttl_check_keeps_its_last_state_and_expiration(tmp_path: Path) -> None:
    (state,) = read_consul_dir(write_consul_dir(tmp_path, expires_utc=77)).last_states
    assert state == LastState("service:worker-7", HealthStatus.PASSING, "fine", 77.0)


def test_unsupported_services_and_checks_are_reported_by_id(tmp_path: Path) -> None:
    tenant = WORKER | {"Service": WORKER["Service"] | {"ID": "t", "Namespace": "team"}}
    unknown = check("os", OSService="nginx", Interval=1_000_000_000)
    gateway = WORKER | {"Service": WORKER["Service"] | {"ID": "g", "Kind": "mesh-gateway"}}
    directory = write_consul_dir(tmp_path, services=(gateway, tenant), checks=(unknown,))
    of_gateway, of_tenant, of_check = read_consul_dir(directory).unsupported
    assert 'service "g"' in of_gateway
    assert "gateways are not supported" in of_gateway
    assert "namespace" in of_tenant
    assert 'check "os"' in of_check


@pytest.mark.parametrize("left", ["", "[]", '{"Service": {"ID": "a'])
def test_corrupt_files_are_skipped_and_reported(tmp_path: Path, left: str) -> None:
    write_consul_dir(tmp_path)
    (tmp_path / "checks/state/1bd6").write_text(left)
    (tmp_path / "services/0001").write_text(left)
    (tmp_path / "services/0002.tmp").write_text(left)
    (tmp_path / "checks/ffff").write_text(left)
    state = read_consul_dir(tmp_path)
    assert [one.split()[0] for one in state.skipped] == ["services/0001", "checks/ffff"]
    assert (state.last_states, state.unsupported) == ((), ())
    assert [one.id for one in state.services] == ["worker-7"]


@pytest.mark.parametrize("content", ["", "[1]", '{"default": "top-secret'])
@pytest.mark.parametrize("name", ["acl-tokens.json", "serf/local.keyring", "serf/remote.keyring"])
def test_damaged_token_file_or_keyring_blocks_the_migration(tmp_path, name, content):
    (write_consul_dir(tmp_path) / name).write_text(content)
    (blocker,) = read_consul_dir(tmp_path).unsupported
    assert blocker.startswith(f"{name} in Consul's data_dir is damaged")
    assert "top-secret" not in blocker


def test_invalid_node_id_is_rejected(tmp_path: Path) -> None:
    write_consul_dir(tmp_path)
    (tmp_path / "node-id").write_text("[]")
    with pytest.raises(StorageError, match="node-id"):
        read_consul_dir(tmp_path)


def test_empty_directory_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="not a Consul data directory"):
        read_consul_dir(tmp_path)
