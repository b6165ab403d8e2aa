"""Both ends of the range of each setting."""

from math import nan

import pytest

from dnsserver import DnsConfig, DnsConfigError, RecursorConfig, ServerLimits, SoaConfig
from dnsserver.config import TTL_S_MAX, ServiceTtls

LONGEST_NAME = ".".join(["a" * 63] * 3 + ["a" * 61])
TTLS = [0, TTL_S_MAX], [-1, TTL_S_MAX + 1, "5", float("nan")]


def recursor(port: int) -> RecursorConfig:
    return RecursorConfig(addresses=(("192.0.2.1", port),))


@pytest.mark.parametrize(
    ("create", "name", "valid", "invalid"),
    [
        (recursor, "port", [1, 65535], [0, 65536]),
        (RecursorConfig, "timeout_s", [0.001], [0, nan]),
        (RecursorConfig, "queries_max", [1], [0]),
        (ServerLimits, "tcp_pending_max", [1], [0]),
        (ServerLimits, "slip", [0], [-1]),
        (ServerLimits, "batch_s", [0.001], [0, nan]),
        (SoaConfig, "min_ttl_s", *TTLS),
        (DnsConfig, "node_ttl_s", *TTLS),
        (DnsConfig, "service_ttl_s", [{"*": 0}], [5, {"*": -1}]),
        (DnsConfig, "domain", ["a", LONGEST_NAME], ["a" * 64, f"{LONGEST_NAME}a"]),
    ],
)
def test_setting_is_accepted_only_within_its_range(create, name, valid, invalid):
    for value in valid:
        create(**{name: value})
    for value in invalid:
        with pytest.raises(DnsConfigError, match=name):
            create(**{name: value})


def test_service_ttl_without_an_asterisk_is_not_a_prefix():
    ttls = ServiceTtls({"web": 5})
    assert [ttls.ttl_s(name) for name in ("web", "web2", "we")] == [5, 0, 0]


def test_ttls_are_rounded_down_to_whole_seconds():
    config = DnsConfig(node_ttl_s=5.5, service_ttl_s={"*": 2.9}, soa=SoaConfig(min_ttl_s=1.5))
    assert (config.node_ttl_s, config.service_ttl_s, config.soa.min_ttl_s) == (5, {"*": 2}, 1)
