"""Reading Consul's security settings from the `DebugConfig` of different versions."""

from typing import Any

import pytest

from svcmesh.config import load_config
from svcmesh.migration.host.protections import Protection, consul_protections, protections
from tests.svcmesh.migration.host.running_consul import CONSUL_1_8, GOSSIP, without

STRICT_TLS = {
    "TLSMinVersion": "TLSv1_3", "VerifyIncoming": True, "VerifyOutgoing": True,
    "VerifyServerHostname": True,
}  # fmt: skip
STRICT_1_22: dict[str, Any] = {
    "Version": "1.22.0", "ServerMode": True, "DefaultIntentionPolicy": "deny",
    "HTTPSAddrs": ["tcp://10.0.0.1:8501"], "GRPCTLSAddrs": ["tcp://10.0.0.1:8503"],
    "TLS": {"InternalRPC": STRICT_TLS, "HTTPS": STRICT_TLS, "GRPC": STRICT_TLS},
    "StaticRuntimeConfig": {"EncryptVerifyIncoming": True, "EncryptVerifyOutgoing": True},
    "ACLsEnabled": True, "ACLEnableKeyListPolicy": True,
    "ACLResolverSettings": {"ACLsEnabled": True, "ACLDefaultPolicy": "deny"},
}  # fmt: skip


def test_settings_that_consul_1_8_does_not_have_are_off() -> None:
    assert consul_protections(CONSUL_1_8) == (GOSSIP, set())


def test_every_setting_of_a_later_version_is_found() -> None:
    expected = set(Protection) - {Protection.INTENTIONS_FOLLOW_ACL}
    assert consul_protections(STRICT_1_22) == (expected, set())


@pytest.mark.parametrize("name", sorted(STRICT_1_22.keys() - {"Version"}))
def test_setting_that_is_not_reported_is_never_off(name: str) -> None:
    found = consul_protections(without(STRICT_1_22, name))
    assert found.enabled | found.unknown >= consul_protections(STRICT_1_22).enabled


@pytest.mark.parametrize(
    ("consul", "own", "missing"),
    [
        ("", "", set()),
        ("deny", "", set()),
        ("allow", "allow", set()),
        ("", "allow", {Protection.INTENTIONS_FOLLOW_ACL}),
        ("deny", "allow", {Protection.INTENTIONS_DENY}),
    ],
)
def test_effective_default_intention_policies_are_compared(
    consul: str, own: str, missing: set[Protection]
) -> None:
    acls = {"ACLsEnabled": True, "ACLDefaultPolicy": "deny", "DefaultIntentionPolicy": consul}
    hcl = f'acl {{ enabled = true default_policy = "deny" }} default_intention_policy = "{own}"'
    config = load_config({"dev": True, "hcl": [hcl]}, [])
    assert consul_protections(CONSUL_1_8 | acls).enabled - protections(config) == missing
