import pytest

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.security import gossip_gaps

FILES = 'ca_file = "ca" cert_file = "cert" key_file = "key"'
KEY = 'encrypt = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="'


def configured(text: str) -> AgentConfig:
    return load_config({"hcl": [f'data_dir = "/x" bind_addr = "10.0.0.1" {text}']}, [])


@pytest.mark.parametrize(
    ("text", "missing"),
    [
        ("server = true", []),
        (f"{FILES} verify_outgoing = true", []),
        (f"server = true {FILES} verify_server_hostname = true", ["verify_incoming"]),
        (f"server = true {FILES} verify_incoming = true", ["verify_server_hostname"]),
        (f"server = true {FILES} verify_incoming_rpc = true verify_server_hostname = true", []),
    ],
)
def test_server_with_certificates_warns_if_tls_is_optional(text: str, missing: list[str]) -> None:
    warnings = configured(text).warnings
    assert [one.split()[0] for one in warnings if one.startswith("verify_")] == missing


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        ("", []),
        (f"{FILES} verify_outgoing = true", ["encrypt"]),
        (f"{KEY} {FILES} verify_outgoing = true", []),
        (f"{KEY} encrypt_verify_incoming = false", ["encrypt_verify_incoming"]),
    ],
)
def test_unprotected_gossip_causes_a_warning(text: str, settings: list[str]) -> None:
    gaps = gossip_gaps(configured(text), has_gossip_key=KEY in text)
    assert [one.text.split()[0] for one in gaps] == settings


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", True),
        ("acl { enabled = true }", True),
        ('acl { default_policy = "deny" }', True),
        ('acl_datacenter = "dc1"', True),
        ("acl { enabled = false }", False),
        ('acl { enabled = true, default_policy = "allow" }', False),
        ('acl { enabled = true, default_policy = "deny" }', False),
        ('acl_datacenter = "dc1" acl_default_policy = "deny"', False),
    ],
)
def test_agent_is_open_by_omission_only_if_the_deciding_setting_is_missing(text, expected):
    assert configured(text).is_open_by_omission is expected
