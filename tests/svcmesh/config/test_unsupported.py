"""Unsupported Consul settings are ignored with a warning, or rejected."""

import pytest

from tests.svcmesh.config.conftest import Write, load, load_error


def test_ignored_setting_warning_names_the_file_and_key(write: Write) -> None:
    harmless = {
        "ui_dir": "/ui", "ui_config": {"dir": "/ui"}, "telemetry": {"statsd_address": "x"},
        "performance": {"raft_multiplier": 1}, "disable_update_check": True,
        "connect": {"ca_config": {"a": 1}}, "non_voting_server": False, "raft_protocol": 3,
        "acl": {"policy_ttl": "30s"}, "auto_encrypt": {"dns_san": ["web"]},
        "ports": {"expose_min_port": 1}, "dns_config": {"use_cache": True},
    }  # fmt: skip
    path = write("1.json", harmless)
    warnings = load(path).warnings
    named = [warning.removeprefix(f"{path}: ").split(" is ignored: ")[0] for warning in warnings]
    assert named == [
        "ui_dir", "ui_config.dir", "telemetry.statsd_address", "performance",
        "disable_update_check", "connect.ca_config.a",
        "non_voting_server", "raft_protocol", "acl.policy_ttl", "auto_encrypt.dns_san",
        "ports.expose_min_port", "dns_config.use_cache",
    ]  # fmt: skip


@pytest.mark.parametrize(
    "content",
    [
        {"http_config": {"read_timeout": "30s"}},
        {"log_sublevels": {"agent.cache": "warn"}},
        {"raft_prevote_disabled": True},
        {"enable_xds_load_balancing": True},
        {"ui_config": {"hcp_enabled": True}},
        {"global_registry": {"enabled": False}},
    ],
    ids=lambda content: next(iter(content)),
)
def test_harmless_setting_of_current_consul_is_ignored_with_a_warning(
    write: Write, content: dict[str, object]
) -> None:
    (warning,) = load(write("1.json", content)).warnings
    assert next(iter(content)) in warning.partition(" is ignored: ")[0]


@pytest.mark.parametrize(
    ("content", "instead"),
    [
        ({"serf_lan_allowed_cidrs": ["10.0.0.0/8"]}, "set encrypt"),
        ({"connect": {"enabled": True, "ca_provider": "vault"}}, "remove it"),
        ({"tls": {"defaults": {"tls_ecdh_curves": "X25519"}}}, "remove it"),
        ({"primary_gateways": ["x"]}, "set retry_join_wan"),
        ({"global_registry": {"enabled": True}}, "remove it"),
    ],
    ids=lambda one: next(iter(one)) if isinstance(one, dict) else "",
)
def test_rejected_setting_error_suggests_an_alternative(
    write: Write, content: dict[str, object], instead: str
) -> None:
    text = load_error(write("1.json", content))
    assert instead in text
    assert next(iter(content)) in text


def test_unsupported_flags_are_handled_like_keys() -> None:
    assert load(ui_dir=("/ui",), raft_protocol=("3",)).warnings == (
        "-ui-dir is ignored: the web UI is built in; ui_config.enabled serves it at /ui/",
        "-raft-protocol is ignored: Raft timing and storage are not configurable",
    )
    assert load_error(segment="x").startswith("-segment: ")
    assert load_error(bogus="1") == "flag provided but not defined: -bogus"  # Consul's


def test_request_for_a_host_based_node_id_is_only_a_warning(write: Write) -> None:
    (warning,) = load(write("1.json", {"disable_host_node_id": False})).warnings
    assert "disable_host_node_id is ignored: the node ID is never derived" in warning


@pytest.mark.parametrize(
    ("key", "lost"),
    [
        ("dogstatsd_addr", "no metrics are sent"),
        ("statsd_address", "no metrics are sent"),
        ("Statsite_Address", "Datadog and other collectors"),
        ("circonus_api_token", "no metrics are sent"),
        ("prefix_filter", "not filtered"),
        ("metrics_prefix", "always start with consul"),
        ("disable_hostname", "never contain the host name"),
        ("key_of_a_later_consul", "not configurable"),
    ],
)
def test_telemetry_warning_says_what_each_key_loses(write: Write, key: str, lost: str) -> None:
    block = {key: "x", "prometheus_retention_time": "24h", "dogstatsd_tags": None}
    (warning,) = load(write("1.json", {"telemetry": block})).warnings
    assert f"telemetry.{key.lower()} is ignored: " in warning
    assert lost in warning
