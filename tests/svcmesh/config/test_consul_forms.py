"""Older keys and special values that Consul accepts mean the same as in Consul."""

import pytest

from tests.svcmesh.config.conftest import Write, load, load_error

TLS = 'ca_file = "ca.pem" cert_file = "a.pem" key_file = "a.key"'


@pytest.mark.parametrize("is_old_key_last", [False, True])
@pytest.mark.parametrize(
    ("old", "new", "path", "expected"),
    [
        ('acl_default_policy = "allow"', 'acl { default_policy = "deny" }',
         "acl.default_policy", "deny"),
        ('acl_token = "old"', 'acl { tokens { default = "new" } }', "acl.tokens.default", "new"),
        ('acl_datacenter = "old"', 'primary_datacenter = "new"', "primary_datacenter", "new"),
        ("ui = true", "ui_config { enabled = false }", "ui_config.enabled", False),
        ("verify_incoming = false", "tls { defaults { verify_incoming = true } }",
         "verify_incoming", True),
    ],
)  # fmt: skip
def test_new_key_takes_precedence_over_old_key_in_either_order(
    write: Write, old: str, new: str, path: str, expected: object, is_old_key_last: bool
) -> None:
    config = load(write("1.hcl", f"{TLS} {new} {old}" if is_old_key_last else f"{TLS} {old} {new}"))
    assert config.values[path] == expected
    [warning] = [one for one in config.warnings if one.endswith("takes precedence")]
    assert f": {old.split()[0]} is ignored: " in warning


def test_newest_of_three_keys_takes_precedence(write: Write) -> None:
    text = 'acl_master_token = "a" acl { tokens { initial_management = "a" master = "b" } }'
    assert load(write("1.hcl", text)).acl.tokens.master == "a"


def test_old_and_new_key_with_one_value_cause_no_warning(write: Write) -> None:
    assert load(write("1.hcl", "ui = true ui_config { enabled = true }")).warnings == ()


def test_old_key_in_a_later_file_overrides_the_new_key(write: Write) -> None:
    first, second = write("1.hcl", "ui_config { enabled = true }"), write("2.hcl", "ui = false")
    assert not load(first, second).ui_config.enabled


@pytest.mark.parametrize(
    ("text", "is_replicated"),
    [
        ('acl_replication_token = "t"', True),
        ('acl_replication_token = "t" enable_acl_replication = false', False),
        ('acl { enable_token_replication = false } acl_replication_token = "t"', False),
        ('acl { tokens { replication = "t" } }', False),
    ],
)
def test_legacy_replication_token_enables_token_replication_unless_it_is_disabled(
    write: Write, text: str, is_replicated: bool
) -> None:
    assert load(write("1.hcl", text)).acl.enable_token_replication is is_replicated


@pytest.mark.parametrize(
    ("text", "path", "expected"),
    [
        ("limits { http_max_conns_per_client = -1 }", "limits.http_max_conns_per_client", 0),
        ("limits { rpc_max_conns_per_client = -1 }", "limits.rpc_max_conns_per_client", 0),
        ("retry_max = -1", "retry_max", 0),
        ("retry_max_wan = -1", "retry_max_wan", 0),
        ("retry_max = 1", "retry_max", 1),
        ("limits { rpc_max_burst = 0 }", "limits.rpc_max_burst", 1000),
        ("limits { rpc_max_burst = -1 }", "limits.rpc_max_burst", 1000),
        ('dns_config { recursor_strategy = "" }', "dns_config.recursor_strategy", "sequential"),
        ('tls_min_version = ""', "tls_min_version", "tls12"),
        ('tls { https { tls_min_version = "TLS_AUTO" } }', "tls.https.tls_min_version", "tls12"),
    ],
)
def test_special_value_has_its_meaning_in_consul(
    write: Write, text: str, path: str, expected: object
) -> None:
    assert load(write("1.hcl", text)).values[path] == expected


@pytest.mark.parametrize(
    "text",
    [
        'reconnect_timeout = "0s"',
        'reconnect_timeout_wan = "0s"',
        'session_ttl_min = "0s"',
        'dns_config { recursor_timeout = "0s" }',
        'limits { rpc_handshake_timeout = "0s" https_handshake_timeout = "0" }',
    ],
)
def test_duration_of_zero_selects_the_default(write: Write, text: str) -> None:
    assert load(write("1.hcl", text)).values == load().values


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('max_query_time = "1h"', "max_query_time cannot be 1h. Must be at most 50m"),
        ('acl_ttl = "-1s"', "acl.token_ttl cannot be -1s. Must be greater than or equal to zero"),
        (
            "limits { kv_max_value_size = 5242880 }",
            "limits.kv_max_value_size cannot be 5242880. Must be at most 3145728",
        ),
    ],
)
def test_range_error_shows_values_as_they_are_written(write: Write, text: str, error: str) -> None:
    assert load_error(write("1.hcl", text)) == error


def test_addresses_of_a_dual_stack_node_become_tagged_addresses(write: Write) -> None:
    settings = {
        "advertise_addr": "fd00::1",
        "advertise_addr_ipv4": "{{ GetPrivateIP }}",
        "advertise_addr_wan_ipv4": "192.0.2.1",
        "advertise_addr_wan_ipv6": "2001:db8::1",
    }
    assert load(write("1.json", settings)).tagged_addresses == {
        "lan": "fd00::1", "lan_ipv4": "10.0.0.5", "lan_ipv6": "fd00::1",
        "wan": "fd00::1", "wan_ipv4": "192.0.2.1", "wan_ipv6": "2001:db8::1",
    }  # fmt: skip


@pytest.mark.parametrize(("version", "address"), [(4, "fd00::1"), (6, "10.0.0.1"), (6, "::")])
def test_advertised_address_of_the_wrong_family_is_rejected(
    write: Write, version: int, address: str
) -> None:
    path = f"advertise_addr_ipv{version}"
    error = load_error(write("1.json", {path: address}))
    assert error == f"{path}: expected a host's IPv{version} address, got {address}"


def test_spaces_around_a_write_network_are_ignored(write: Write) -> None:
    config = load(write("1.hcl", 'http_config { allow_write_http_from = [" 10.0.0.0/8"] }'))
    assert [*map(str, config.http_config.allow_write_http_from)] == ["10.0.0.0/8"]


def test_empty_client_addr_is_reported_unless_the_api_has_its_own_address(write: Write) -> None:
    [warning] = load(client="").warnings
    assert warning.startswith("client_addr is empty")
    assert load(write("1.hcl", 'addresses { http = "127.0.0.1" }'), client="").warnings == ()


def test_advertise_reconnect_timeout_is_ignored_with_a_warning(write: Write) -> None:
    config = load(write("1.hcl", 'advertise_reconnect_timeout = "30m"'))
    assert any("advertise_reconnect_timeout is ignored: " in one for one in config.warnings)
