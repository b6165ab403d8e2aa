"""Older keys and special values that Consul accepts mean the same as in Consul."""

import pytest

from tests.svcmesh.config.conftest import Write, load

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
