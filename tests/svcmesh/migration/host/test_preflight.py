import pytest

from svcmesh.config import load_config
from svcmesh.migration.host.preflight import advice, from_command_line, security_advice
from tests.svcmesh.migration.host.running_consul import CONSUL_1_8

BASE = 'data_dir = "/opt/consul" bind_addr = "10.0.0.1"'
SERVER = f"{BASE} server = true"
OPEN = 'addresses { http = "0.0.0.0" }'
ACCESS = "acl { enabled = true }"


def subjects(text: str) -> list[str]:
    config = load_config({"hcl": [text]}, [])
    return [one.split(":")[0] for one in advice(config)]


@pytest.mark.parametrize(
    ("text", "about"),
    [
        (BASE, []),
        (f"{SERVER} {ACCESS}", ["addresses.http"]),
        (f"{SERVER} {ACCESS} ports {{ http = -1 https = 8501 }}", ["addresses.http"]),
        (f'{SERVER} {ACCESS} client_addr = "127.0.0.1 10.0.0.1"', []),
        (f"{SERVER} {OPEN}", ["acl"]),
    ],
)
def test_advice_covers_http_address_and_acls_on_servers(text: str, about: list[str]) -> None:
    assert subjects(text) == about


def test_command_line_settings_are_converted_to_hcl() -> None:
    """Recorded from Debian's Consul 1.8.7, started with -client, -dns-port and -server."""
    debug = {
        "DataDir": "/var/lib/consul", "NodeName": "db-1", "BindAddr": "10.0.0.1", "DNSPort": 53,
        "ClientAddrs": ["127.0.0.1", "10.0.0.1"], "ServerMode": True, "HTTPPort": 8500,
        "Datacenter": "dc1", "RetryJoinLAN": [], "DNSDomain": "consul.", "HTTPSPort": -1,
    }  # fmt: skip
    found = [*from_command_line(debug, {"bind_addr"}, host_name="db-1")]
    assert found == [
        "server = true",
        'client_addr = "127.0.0.1 10.0.0.1"',
        "ports { dns = 53 }",
    ]
    assert [*from_command_line(debug, {"bind_addr"}, host_name="db")][-1] == 'node_name = "db-1"'
    assert [*from_command_line({}, (), host_name="db")] == []


def test_setting_implied_by_enable_script_checks_is_not_reported_as_a_flag() -> None:
    debug = {"EnableRemoteScriptChecks": True, "EnableLocalScriptChecks": True}
    assert [*from_command_line(debug, {"enable_script_checks"}, host_name="db")] == []


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        (BASE, []),
        (SERVER, []),
        (f'{BASE} ca_file = "ca" verify_server_hostname = true', ["verify_incoming_rpc = true"]),
        (
            f'{SERVER} ca_file = "ca" cert_file = "c" key_file = "k" verify_incoming = true',
            ["verify_incoming_rpc = true"],
        ),
    ],
)
def test_security_advice_names_settings_to_carry_over(text: str, settings: list[str]) -> None:
    config = load_config({"hcl": [text]}, [])
    assert [one.split(":")[0] for one in security_advice(config, None)] == settings


def test_security_advice_for_a_client_says_what_the_leader_has():
    config = load_config({"hcl": [f'{BASE} {ACCESS} datacenter = "dc2"']}, [])
    leader = CONSUL_1_8 | {"ServerMode": True, "Datacenter": "dc2", "ACLsEnabled": True}
    assert [*security_advice(config, leader)] == []
    leader |= {"ACLDefaultPolicy": "deny", "VerifyIncomingRPC": True, "PrimaryDatacenter": "dc1"}
    found = dict(
        one.split(": the Consul servers have it, ") for one in security_advice(config, leader)
    )
    assert found == {
        'acl { default_policy = "deny" }': "so set it on this host",
        "verify_incoming_rpc = true": "so set it if this host becomes a server",
        'primary_datacenter = "dc1"': "so set it on this host",
    }
