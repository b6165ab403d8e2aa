"""The warning about script checks that any client on the network can register."""

import pytest

from svcmesh.config.loading import load_config

OPEN = 'enable_script_checks = true client_addr = "0.0.0.0" '


@pytest.mark.parametrize(
    ("hcl", "warns"),
    [
        (OPEN, True),
        (OPEN + 'acl { enabled = true default_policy = "allow" }', True),
        (OPEN + 'http_config { allow_write_http_from = ["10.0.0.0/8"] }', True),
        (OPEN + 'acl { enabled = true default_policy = "deny" }', False),
        (OPEN + 'http_config { allow_write_http_from = ["127.0.0.0/8"] }', False),
        (OPEN + 'addresses { http = "::1 unix:///run/a.sock" }', False),
        (OPEN + "ports { http = -1 }", False),
        (OPEN.replace("enable", "enable_local"), False),
        ("enable_script_checks = true", False),
    ],
)
def test_warning_needs_remote_scripts_an_open_api_and_no_acls(hcl: str, warns: bool) -> None:
    warnings = load_config({"dev": True, "hcl": (hcl,)}, []).warnings
    assert any("can run commands" in warning for warning in warnings) is warns
