import pytest

from svcmesh.services.probes.addresses import target_problem


@pytest.mark.parametrize(
    ("field", "target"),
    [("TCP", "db:65535"), ("TCP", "db:+0000080"), ("TCP", "[::1]:1"), ("GRPC", "db:1/service")],
)
def test_valid_target_has_no_problem(field, target):
    assert target_problem(field, target) == ""


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("db:", "missing port"),
        ("db:1/service", "unknown port"),
        ("[::1:80", "too many colons"),
        ("::1]:80", "too many colons"),
        ("[a:b]:80", "neither an IP address nor a host name"),
        pytest.param("db:" + "9" * 5000, "invalid port", id="too long for int()"),
    ],
)
def test_malformed_target_is_explained(target, reason):
    assert reason in target_problem("TCP", target)
