"""Migration of hosts that run Consul 1.15 to 1.22. The files follow Consul's documentation."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from cli.commands.migrate.host_context import node_state_from_api
from svcmesh.catalog.records import Locality, NamedPort
from svcmesh.migration.host.compatibility import losses
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.raft_dir import RaftDir
from svcmesh.migration.host.rollback import changes_since, rollback_blockers
from svcmesh.migration.host.sidecars import sidecar_losses
from svcmesh.services.definitions.services import parse_service_definition
from svcmesh.services.persistence import PersistedState
from svcmesh.services.probes.h2ping import H2PingProbe
from tests.svcmesh.migration.host.recorded import NODE_ID, WORKER, check, write_consul_dir
from tests.svcmesh.migration.host.running_consul import configured, running

PORTS = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "admin", "Port": 81}]
EU = {"Region": "eu", "Zone": "a"}
NOTHING = ConsulState(NODE_ID)
SECOND_NS = 10**9


def saved(**fields: object) -> dict[str, Any]:
    return WORKER | {"Service": WORKER["Service"] | fields}


def test_new_service_and_check_fields_are_carried_over(tmp_path: Path) -> None:
    services = (
        saved(ID="a", Port=0, Ports=PORTS, Locality=EU, PeerName="", Later={"Field": 0}),
        saved(ID="b", Port=0, SocketPath="/run/b"),
    )
    ping = check("h2", H2PING="a:1", H2PingUseTLS=False, Interval=SECOND_NS, OSService="")
    state = read_consul_dir(write_consul_dir(tmp_path, services=services, checks=(ping,)))
    assert state.unsupported == ()
    named, socket = sorted((service.record for service in state.services), key=lambda s: s.id)
    assert (named.port, named.locality) == (80, Locality("eu", "a"))
    assert named.ports == (NamedPort("http", 80, True), NamedPort("admin", 81, False))
    assert socket.socket_path == "/run/b"
    assert state.checks[0].source == H2PingProbe("a:1", uses_tls=False)


@pytest.mark.parametrize(
    ("service", "field"),
    [
        (saved(Later="x"), "Later"),
        (saved(Weights={"Passing": 1, "Later": 2}), "Weights.Later"),
        (saved(Proxy={"Mode": "transparent"}), "Proxy"),
        (saved() | {"Later": [1]}, "Later"),
    ],
)
def test_unknown_service_value_is_reported(
    tmp_path: Path, service: dict[str, Any], field: str
) -> None:
    state = read_consul_dir(write_consul_dir(tmp_path, services=(service,), checks=()))
    (reported,) = state.unsupported
    assert reported.startswith(f'service "worker-7": {field}: ')


def test_unknown_check_value_is_reported(tmp_path: Path) -> None:
    unknown = check("c", TCP="a:1", Interval=SECOND_NS, Later=True)
    state = read_consul_dir(write_consul_dir(tmp_path, checks=(unknown,)))
    assert state.unsupported == ('check "c": Later: this field is not supported',)


def test_reserved_node_metadata_is_ignored_and_locality_is_compared(tmp_path: Path) -> None:
    consul = running({}, Locality=EU)
    consul.agent_self["Meta"]["consul-version"] = "1.17.0"
    assert [*losses(configured(tmp_path), consul, NOTHING)] == [
        'locality.region is missing: the Consul agent has "eu"',
        'locality.zone is missing: the Consul agent has "a"',
    ]
    config = configured(tmp_path, 'locality { region = "eu" zone = "a" }')
    assert [*losses(config, consul, NOTHING)] == []


def test_configured_service_with_a_different_port_is_reported(tmp_path: Path) -> None:
    config = configured(tmp_path, 'service { name = "api" port = 81 }')
    found = [*losses(config, running({"api": {"Port": 80}}), NOTHING)]
    assert found == ['service "api": Port is "81" in svcmesh, but "80" in Consul']


def test_sidecars_need_the_same_tls_port_but_no_plaintext_port(tmp_path: Path) -> None:
    services, debug = {"p": {"Kind": "connect-proxy"}}, {"GRPCPort": -1, "GRPCTLSPort": 8503}
    plaintext = configured(tmp_path, "ports { grpc = 8502 }")
    (reported,) = sidecar_losses(plaintext, services, debug, {})
    assert reported == 'ports.grpc_tls is "-1": the Consul agent has "8503"'
    only_tls = replace(plaintext, ports=replace(plaintext.ports, grpc=-1, grpc_tls=8503))
    assert [*sidecar_losses(only_tls, services, debug, {})] == []


@pytest.mark.parametrize(
    ("after", "fields"),
    [
        ({"Port": 80}, []),
        ({"Port": 80, "Ports": None}, ["Ports"]),
        ({"Address": "10.0.0.2", "SocketPath": "/a"}, ["Address", "SocketPath"]),
        ({"Locality": None}, ["Locality"]),
    ],
)
def test_services_are_compared_after_the_switch(after: dict[str, Any], fields: list[str]) -> None:
    service = {"Address": "10.0.0.1", "Port": 0, "Ports": PORTS, "Locality": EU}
    before = node_state_from_api({"web": service}, {})
    changes = before.moved_in(node_state_from_api({"web": service | after}, {}))
    assert [change.split()[2] for change in changes] == fields


@pytest.mark.parametrize(
    ("version", "fields"),
    [("1.8.7", ["Ports", "H2PING"]), ("", ["Ports", "H2PING"]), ("1.21.3", ["Ports"]), ("2.0", [])],
)
def test_rollback_is_blocked_by_fields_that_consul_lacks(version: str, fields: list[str]) -> None:
    body = {"Name": "web", "Ports": PORTS, "Check": {"H2PING": "a:1", "Interval": "5s"}}
    service = parse_service_definition(body, where="", strict=True)
    requests = [*changes_since(NOTHING, PersistedState([service], service.checks), now_utc=0)]
    found = [blocker.split(" is ")[0] for blocker in rollback_blockers(requests, version)]
    assert found == [f'service "web": {field}' for field in fields]


@pytest.mark.parametrize(
    ("check", "last_without", "first_with"),
    [
        ({"HTTP": "https://a", "TLSServerName": "b"}, "1.9.17", "1.10.0"),
        ({"TCP": "a:1", "FailuresBeforeWarning": 2}, "1.10.12", "1.11.0"),
        ({"UDP": "a:1"}, "1.12.9", "1.13.0"),
    ],
)
def test_rollback_is_blocked_by_a_newer_check_field(check, last_without, first_with):
    def blockers(check, version):
        body = {"Name": "web", "Check": {"Interval": "5s", "FailuresBeforeCritical": 3, **check}}
        service = parse_service_definition(body, where="", strict=True)
        requests = changes_since(NOTHING, PersistedState([service], service.checks), now_utc=0)
        return [*rollback_blockers(requests, version)]

    (blocker,) = blockers(check, last_without)
    assert blocker.startswith(f'service "web": {[*check][-1]} is not supported before Consul')
    assert blockers(check, first_with) == []
    empty = {"HTTP": "https://a", "TLSServerName": "", "FailuresBeforeWarning": 0, "UDP": ""}
    assert blockers(empty, "1.8.7") == []


def test_wal_log_store_is_reported_before_the_cutover(tmp_path: Path) -> None:
    assert RaftDir(tmp_path).rollback_warnings() == []
    (tmp_path / "raft/wal").mkdir(parents=True)
    (warning,) = RaftDir(tmp_path).rollback_warnings()
    assert "raft_logstore" in warning
