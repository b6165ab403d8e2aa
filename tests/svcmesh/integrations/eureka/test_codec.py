"""Parsing of Eureka registrations in JSON and XML, including invalid input."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.errors import ConfigError
from svcmesh.integrations.eureka.codec import read_json_untrusted, read_xml_untrusted, xml_bytes
from svcmesh.integrations.eureka.instances import Port, definition, read_instance_untrusted

WEB = {
    "instanceId": "h:web:80",
    "hostName": "h",
    "app": "WEB",
    "ipAddr": "10.0.0.1",
    "port": {"$": 80, "@enabled": "true"},
    "status": "STARTING",
    "leaseInfo": {"durationInSecs": 30},
    "metadata": {"zone": "a&b"},
    "lastDirtyTimestamp": "5",
}


def test_oversized_instance_is_rejected() -> None:
    instance = read_instance_untrusted("WEB", WEB | {"homePageUrl": "x" * 70_000}, now_ms=9)
    with pytest.raises(ConfigError, match="may not exceed"):
        definition("WEB", instance)


def test_json_and_xml_parse_to_the_same_instance() -> None:
    by_json = read_instance_untrusted("WEB", WEB, now_ms=9)
    document = read_xml_untrusted(xml_bytes("instance", WEB))
    assert read_instance_untrusted("WEB", document["instance"], now_ms=9) == by_json
    assert (by_json.id, by_json.port, by_json.lease_s) == ("h:web:80", Port(80, True), 30)
    assert (by_json.status, by_json.dirty_ms, by_json.metadata) == ("STARTING", 5, {"zone": "a&b"})


def test_empty_metadata_of_xml_is_empty() -> None:
    document = read_xml_untrusted(b'<instance><metadata class="java.util.Map"/></instance>')
    instance = read_instance_untrusted("WEB", WEB | document["instance"], now_ms=9)
    assert instance.metadata == {}


@pytest.mark.parametrize(
    ("changed", "named"),
    [({"hostName": ""}, "hostName"), ({"app": "DB"}, "app"), ({"port": "x"}, "port")],
)
def test_error_names_the_invalid_field(changed: dict[str, Any], named: str) -> None:
    with pytest.raises(ConfigError, match=f"instance.{named}"):
        read_instance_untrusted("WEB", WEB | changed, now_ms=9)


@pytest.mark.parametrize(
    "document",
    [
        b'<!DOCTYPE a [<!ENTITY x "y">]><a>&x;</a>',
        b"<a>" * 100 + b"</a>" * 100,
        b'<?xml version="1.0" encoding="none"?><a/>',
    ],
)
def test_unsafe_xml_is_rejected(document: bytes) -> None:
    with pytest.raises(ConfigError):
        read_xml_untrusted(document)


@pytest.mark.parametrize("body", [b"{", b'{"a":' * 300 + b"1" + b"}" * 300])
def test_invalid_or_deeply_nested_json_is_rejected(body: bytes) -> None:
    with pytest.raises(ConfigError, match="JSON"):
        read_json_untrusted(body)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=8,
)


@given(st.sampled_from(["port", "metadata", "leaseInfo", "dataCenterInfo", "status"]), JSON)
def test_arbitrary_value_parses_or_raises_config_error(key: str, value: object) -> None:
    with suppress(ConfigError):
        read_instance_untrusted("WEB", WEB | {key: value}, now_ms=9)


@given(st.binary())
def test_arbitrary_bytes_parse_or_raise_config_error(body: bytes) -> None:
    with suppress(ConfigError):
        read_xml_untrusted(body)


@pytest.mark.parametrize(
    ("given_id", "data_center", "expected"),
    [
        ("", {"name": "Amazon", "metadata": {"instance-id": "i-1"}}, "i-1"),
        ("own", {"name": "Amazon", "metadata": {"instance-id": "i-1"}}, "own"),
        ("", {"name": "Amazon", "metadata": "i-1"}, "h"),
        ("", {"name": "MyOwn", "metadata": {"instance-id": "i-1"}}, "h"),
        ("", None, "h"),
    ],
)
def test_instance_id_defaults_to_the_ec2_id_and_then_the_host_name(
    given_id: str, data_center: object, expected: str
) -> None:
    fields = WEB | {"instanceId": given_id, "dataCenterInfo": data_center}
    assert read_instance_untrusted("WEB", fields, now_ms=9).id == expected


def test_invalid_attribute_name_does_not_break_the_xml_document() -> None:
    document = xml_bytes("metadata", {"@a b": "1", "@": "2", "@class": "map", "zone": "a"})
    assert read_xml_untrusted(document) == {"metadata": {"@class": "map", "zone": "a"}}
