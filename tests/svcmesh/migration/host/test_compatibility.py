from pathlib import Path
from typing import Any

import pytest

from svcmesh.migration.host.compatibility import RunningConsul, losses, unverified_protections
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from tests.svcmesh.migration.host.recorded import NODE_ID, SIDECAR, check, write_consul_dir
from tests.svcmesh.migration.host.running_consul import (
    CONSUL_1_8,
    configured,
    running,
    without,
)

OWN_API = 'service { name = "api" port = 80 }'


@pytest.fixture
def kept(tmp_path: Path) -> ConsulState:
    return read_consul_dir(write_consul_dir(tmp_path / "consul", checks=()))


def test_nothing_is_lost_if_saved_state_and_config_cover_everything(
    tmp_path: Path, kept: ConsulState
) -> None:
    config = configured(tmp_path, OWN_API)
    assert [*losses(config, running(checks={"serfHealth-like": {"ServiceID": "gone"}}), kept)] == []


def test_definitions_missing_from_the_svcmesh_config_are_reported(
    tmp_path: Path, kept: ConsulState
) -> None:
    checks = {"of-node": {"ServiceID": ""}, "of-api": {"ServiceID": "api"}}
    found = [*losses(configured(tmp_path), running(checks=checks), kept)]
    assert [one.split(":")[0] for one in found] == ['service "api"', 'check "of-node"']


@pytest.mark.parametrize(
    ("upstream", "grpc", "said"),
    [
        ({}, -1, 'service "side-sidecar-proxy": sidecars need ports.grpc'),
        ({}, 8503, 'ports.grpc is "8503"'),
        ({"DestinationType": "prepared_query", "DestinationName": "cache"}, 8502, None),
        ({"DestinationName": "cache"}, 8502, 'upstream "cache": has a service-router'),
        ({}, 8502, None),
    ],
)
def test_unmet_sidecar_requirements_are_reported(
    tmp_path: Path, upstream: dict[str, str], grpc: int, said: str | None
) -> None:
    directory = write_consul_dir(tmp_path / "consul", services=(SIDECAR,), checks=())
    called = {"DestinationType": "service", "DestinationName": "db", **upstream}
    proxy = {"DestinationServiceName": "side", "Upstreams": [called]}
    services = {"side-sidecar-proxy": SIDECAR["Service"] | {"Proxy": proxy}}
    plain = {"resolver:db": {"Type": "resolver", "Resolver": {"Default": True}}}
    chains = {"db": {"Nodes": plain}, "cache": {"Nodes": {"router:cache": {}, **plain}}}
    config = configured(tmp_path, f"ports {{ grpc = {grpc} }}")
    consul = RunningConsul(running(GRPCPort=8502).agent_self, services, {}, chains)
    found = [*losses(config, consul, read_consul_dir(directory))]
    assert len(found) == (said is not None)
    assert said is None or found[0].startswith(said)


def test_sidecar_of_a_configured_service_is_not_reported(tmp_path: Path) -> None:
    kept = read_consul_dir(write_consul_dir(tmp_path / "consul", services=(), checks=()))
    config = configured(
        tmp_path,
        'ports { grpc = 8502 } service { name = "side" port = 80 connect { sidecar_service {} } }',
    )
    services = {"side": {"ID": "side", "Port": 80}, "side-sidecar-proxy": SIDECAR["Service"]}
    checks = {"service:side-sidecar-proxy:1": {"ServiceID": "side-sidecar-proxy"}}
    assert [*losses(config, running(services, checks), kept)] == []


@pytest.mark.parametrize(
    ("debug", "said"),
    [
        ({"HTTPPort": 80}, 'ports.http is "8500": the Consul agent has "80"'),
        ({"AdvertiseAddrLAN": "10.0.0.1"}, "advertise_addr"),
        ({"Datacenter": "dc1", "PrimaryDatacenter": "dc0"}, "primary_datacenter is missing"),
        ({"HTTPBlockEndpoints": ["/v1/kv"]}, "add /v1/kv to http_config.block_endpoints"),
        ({"AllowWriteHTTPFrom": ["10.0.0.0/8"]}, "set http_config.allow_write_http_from"),
        ({"DNSDomain": "example.org."}, 'the Consul agent serves "example.org."'),
        ({"DNSAltDomain": "corp"}, 'alt_domain is "consul.": the Consul agent serves "corp."'),
    ],
)
def test_changed_addresses_and_domain_are_reported(
    tmp_path: Path, kept: ConsulState, debug: dict[str, object], said: str
) -> None:
    (found,) = losses(configured(tmp_path, OWN_API), running(**debug), kept)
    assert said in found


def test_lost_client_addresses_and_recursors_are_reported(
    tmp_path: Path, kept: ConsulState
) -> None:
    had = running(ClientAddrs=["127.0.0.1", "172.17.0.1"], DNSRecursors=["10.0.0.53"])
    found = [*losses(configured(tmp_path, OWN_API), had, kept)]
    assert found == [
        'client_addr is "127.0.0.1": the Consul agent has "127.0.0.1 172.17.0.1"',
        'recursors is missing: the Consul agent has "10.0.0.53"',
    ]
    same = ('client_addr = "0.0.0.0"', 'recursors = ["10.0.0.54"]', OWN_API)
    assert [*losses(configured(tmp_path, *same), had, kept)] == []


def test_different_node_id_is_reported(tmp_path: Path, kept: ConsulState) -> None:
    own_id = 'node_id = "11111111-2222-3333-4444-555555555555"'
    (found,) = losses(configured(tmp_path, OWN_API, own_id), running(), kept)
    assert found.startswith("node_id is")
    same = configured(tmp_path, OWN_API, f'node_id = "{NODE_ID}"')
    assert [*losses(same, running(), kept)] == []


def test_missing_node_metadata_is_reported(tmp_path: Path, kept: ConsulState) -> None:
    consul = running()
    consul.agent_self["Meta"]["zone"] = "b"
    (found,) = losses(configured(tmp_path, OWN_API), consul, kept)
    assert found == 'node_meta.zone is missing: the Consul agent has "b"'


def test_script_checks_require_enable_script_checks(tmp_path: Path) -> None:
    script = check("script", ScriptArgs=["/bin/true"], Interval=10**9)
    state = read_consul_dir(write_consul_dir(tmp_path / "consul", checks=(script,)))
    (found,) = losses(configured(tmp_path, OWN_API), running(), state)
    assert found == 'check "script": runs a command: set enable_script_checks'
    allowing = configured(tmp_path, OWN_API, "enable_script_checks = true")
    assert [*losses(allowing, running(), state)] == []


def test_weaker_security_than_the_consul_agent_is_a_loss(tmp_path: Path, kept: ConsulState) -> None:
    consul = running(ACLsEnabled=True, ACLDefaultPolicy="deny", VerifyOutgoing=True)
    config = configured(tmp_path, OWN_API, "acl { enabled = true }")
    assert [one.partition(": set ")[2] for one in losses(config, consul, kept)] == [
        'acl { default_policy = "deny" }',
        "verify_outgoing = true",
    ]


def test_security_setting_that_consul_does_not_report_causes_a_warning(tmp_path: Path) -> None:
    debug: Any = without(CONSUL_1_8, "VerifyOutgoing")
    (warning,) = unverified_protections(configured(tmp_path), running(**debug))
    assert "does not report whether it has verify_outgoing = true" in warning
