"""Hints and warnings for common mistakes in configuration files."""

import pytest

from tests.svcmesh.config.conftest import Write, load, load_error


@pytest.mark.parametrize(
    ("hcl", "hint"),
    [
        ("enable_truncate = true", "did you mean dns_config.enable_truncate?"),
        ("enable_truncat = true", "did you mean dns_config.enable_truncate?"),
        ("soa { min_ttl = 1 }", "did you mean dns_config.soa?"),
        ("dns_config { min_ttl = 1 }", "did you mean dns_config.soa.min_ttl?"),
        ('dns_config { recursors = ["10.0.0.1"] }', "did you mean recursors?"),
        ('bind = "10.0.0.1"', "did you mean bind_addr?"),
        ('node = "a"', "did you mean node_name?"),
        ("port = 80", "service.port"),
        ('service { name = "a" http = "http://a/" }', "did you mean check.http?"),
        ('service { name = "a" prot = 80 }', "did you mean port?"),
        ('service { name = "a" tagged_adresses {} }', "did you mean tagged_addresses?"),
        ("node_name = 'a'", "strings need straight double quotes"),
        ('node_name =\N{NO-BREAK SPACE}"a"', "U+00A0 (no-break space)"),
    ],
)
def test_error_suggests_the_correction(write: Write, hcl: str, hint: str) -> None:
    assert hint in load_error(write("a.hcl", hcl))


@pytest.mark.parametrize(
    ("address", "warning"),
    [
        ("10.0.0.1,10.0.0.2", "has a comma"),
        ("http://10.0.0.1:8500", "is a URL"),
        ("10.0.0.1:8500", "has the port of ports.http"),
        ("10.0.0.1:99999", "is invalid"),
    ],
)
def test_implausible_join_address_is_kept_with_a_warning(
    write: Write, address: str, warning: str
) -> None:
    config = load(write("a.hcl", f'retry_join = ["{address}", "n1/10.0.0.3:8301", "fd00::1"]'))
    assert address in config.retry_join
    (text,) = config.warnings
    assert warning in text
