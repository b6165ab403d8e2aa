"""Parsing of service definitions. Errors that Consul also has were recorded from 1.8.7."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.records import ServiceRecord, TaggedAddress
from svcmesh.lib.golang.json_fields import FieldError
from svcmesh.services.definitions.optional_fields import default_port
from svcmesh.services.definitions.services import (
    ServiceDefinition,
    are_different_services,
    check_metadata,
    definition_to_json,
    definition_warnings,
    parse_service_definition,
    sidecar_of,
)
from tests.support.strategies import values
from tests.svcmesh.services.host import defined

Json = dict[str, Any]


def parse(obj: object) -> ServiceDefinition:
    """Parse `obj` as a request body."""
    return parse_service_definition(obj, where="", strict=True)


def parse_error(obj: object, where: str = "") -> str:
    with pytest.raises(FieldError) as caught:
        parse_service_definition(obj, where=where, strict=True)
    return str(caught.value)


def test_only_name_is_required_and_defaults_match_consul() -> None:
    assert parse({"Name": "web"}) == ServiceDefinition(ServiceRecord(id="web", name="web"))


@pytest.mark.parametrize(
    "obj",
    [
        {
            "ID": "web-1", "Name": "web", "Tags": ["a", "b"], "Port": 80, "Address": "10.0.0.1",
            "TaggedAddresses": {"lan": {"Address": "10.0.0.2", "Port": 81}},
            "Meta": {"k": "v"}, "Weights": {"Passing": 3, "Warning": 2},
            "EnableTagOverride": True,
        },
        {
            "id": "web-1", "name": "web", "tags": ["a", "b"], "port": 80, "address": "10.0.0.1",
            "tagged_addresses": {"lan": {"address": "10.0.0.2", "port": 81}},
            "meta": {"k": "v"}, "weights": {"passing": 3, "warning": 2},
            "enable_tag_override": True,
        },
    ],
    ids=["api-style", "file-style"],
)  # fmt: skip
def test_camel_and_snake_case_mean_the_same(obj: Json) -> None:
    assert parse(obj).record == ServiceRecord(
        id="web-1",
        name="web",
        tags=("a", "b"),
        port=80,
        address="10.0.0.1",
        tagged_addresses={"lan": TaggedAddress("10.0.0.2", 81)},
        meta={"k": "v"},
        weight_passing=3,
        weight_warning=2,
        enable_tag_override=True,
    )


def test_last_spelling_of_a_duplicate_field_wins() -> None:
    assert parse({"name": "y", "NAME": "z"}).name == "z"


def test_null_and_empty_fields_count_as_absent() -> None:
    empty: Json = {
        "Tags": None, "Meta": None, "Port": None, "Weights": None, "Check": {}, "Checks": [],
        "Connect": {"Native": False}, "Proxy": None, "Kind": "", "Token": "",
    }  # fmt: skip
    assert parse({"Name": "web", **empty}) == parse({"Name": "web"})


@pytest.mark.parametrize(
    ("obj", "text"),
    [
        ({"Port": 1}, "Missing service name"),
        ({"ID": "only"}, "Missing service name"),
        (None, "Missing service name"),
        ({"Name": "x", "Bogus": 1}, 'Request decode failed: json: unknown field "Bogus"'),
        ({"Name": "x", "Weights": {"Foo": 1}}, 'Request decode failed: json: unknown field "Foo"'),
        ({"Name": "x", "Address": "0.0.0.0"}, "Invalid service address"),
        ({"Name": "x", "Address": "[::]"}, "Invalid service address"),
        ({"Name": "x", "Address": "0:0:0:0:0:0:0:0"}, "Invalid service address"),
        ({"Name": "x", "Weights": {}}, "Invalid Weights: Passing must be greater than 0"),
        (
            {"Name": "x", "Weights": {"Passing": 1, "Warning": -1}},
            "Invalid Weights: Warning must be greater or equal than 0",
        ),
        (
            {"Name": "x", "Weights": {"Passing": 70000, "Warning": 1}},
            "Invalid Weights: DNS Weight must be between 0 and 65535",
        ),
        (
            {"Name": "x", "Meta": {"a b": "c"}},
            "Invalid Service Meta: Couldn't load metadata pair ('a b', 'c'): "
            "Key contains invalid characters",
        ),
        (
            {"Name": "x", "Meta": {"": "c"}},
            "Invalid Service Meta: Couldn't load metadata pair ('', 'c'): Key cannot be blank",
        ),
        (
            {"Name": "x", "Meta": {"consul-x": "c"}},
            "Invalid Service Meta: Couldn't load metadata pair ('consul-x', 'c'): "
            "Key prefix 'consul-' is reserved for internal use",
        ),
        (
            {"Name": "x", "Meta": {str(n): "" for n in range(65)}},
            "Invalid Service Meta: Node metadata cannot contain more than 64 key/value pairs",
        ),
    ],
)
def test_invalid_definition_is_rejected_with_consul_error_text(obj: object, text: str) -> None:
    assert parse_error(obj) == text


def test_more_than_256_checks_are_rejected() -> None:
    def checked(count: int) -> Json:
        return {"Name": "x", "Checks": [{"TTL": "10s"}] * count}

    assert len(parse_service_definition(checked(256), where="", strict=True).checks) == 256
    assert parse_error(checked(257)) == "Checks: at most 256 may be given, got 257"


@pytest.mark.parametrize(
    ("key_letters", "value_letters", "is_accepted"),
    [(128, 512, True), (129, 1, False), (1, 513, False)],
)
def test_metadata_is_limited_to_128_bytes_a_key_and_512_a_value(
    key_letters: int, value_letters: int, is_accepted: bool
) -> None:
    obj = {"Name": "x", "Meta": {"k" * key_letters: "v" * value_letters}}
    if is_accepted:
        assert parse(obj).record.meta
    else:
        assert "is too long" in parse_error(obj)


@pytest.mark.parametrize(
    ("obj", "field", "got", "expected"),
    [
        ({"Name": 5}, "Name", "number", "string"),
        ({"Name": "x", "Port": "eighty"}, "Port", "string", "int"),
        ({"Name": "x", "Port": 80.5}, "Port", "number 80.5", "int"),
        ({"Name": "x", "Port": True}, "Port", "bool", "int"),
        ({"Name": "x", "Tags": "a"}, "Tags", "string", "array of strings"),
        ({"Name": "x", "Tags": [1]}, "Tags", "number", "string"),
        ({"Name": "x", "Meta": {"k": 5}}, "Meta.k", "number", "string"),
        ({"Name": "x", "EnableTagOverride": "yes"}, "EnableTagOverride", "string", "bool"),
        ({"Name": "x", "Weights": 5}, "Weights", "number", "object"),
        ({"Name": "x", "TaggedAddresses": {"wan": "5"}}, "TaggedAddresses.wan", "string", "object"),
    ],
)
def test_a_wrong_type_names_the_field_and_what_was_expected(
    obj: Json, field: str, got: str, expected: str
) -> None:
    # As in Consul, the error names the outermost field and uses Go type names.
    outer = field.split(".")[0]
    go_type = {"array of strings": "[]string", "object": "struct"}.get(expected, expected)
    assert parse_error(obj) == (
        f"Request decode failed: json: cannot unmarshal {got} into Go struct field .{outer} "
        f"of type {go_type}"
    )
    assert parse_error(obj, "service") == f"service.{field}: expected {expected}, got {got}"


@pytest.mark.parametrize("port", [-1, 65536])
def test_out_of_range_port_is_rejected(port: int) -> None:
    assert "between 0 and 65535" in parse_error({"Name": "x", "Port": port})
    tagged = {"lan": {"Address": "10.0.0.1", "Port": port}}
    assert "TaggedAddresses.lan.Port" in parse_error({"Name": "x", "TaggedAddresses": tagged})


def test_definition_too_large_to_replicate_is_rejected() -> None:
    assert "may not exceed 65536 bytes" in parse_error({"Name": "x", "Tags": ["t" * 100] * 700})


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("Kind", "mesh-gateway", "gateways are not supported"),
        ("peer_name", "/secret", "cluster peerings are not "),
    ],
)
def test_unsupported_field_is_rejected_by_name_without_leaking_its_value(
    key: str, value: object, reason: str
) -> None:
    text = parse_error({"name": "x", key: value}, "services[1]")
    assert text.startswith(f"services[1]: {key}: ")
    assert reason in text
    assert "secret" not in text


def test_duration_without_a_unit_is_rejected() -> None:
    obj = {"Name": "x", "Check": {"TTL": 60}}
    assert parse_error(obj) == 'Invalid check: TTL of 60ns is too short: use a string such as "30s"'
    assert parse_error(obj, "service") == (
        'service.Check.TTL: expected duration such as "30s", got number'
    )
    check = {"HTTP": "http://x/", "Interval": 10_000_000_000, "Timeout": 5}
    assert "Timeout of 5ns is too short" in parse_error({"Name": "x", "Check": check})


def test_integral_float_is_accepted_in_a_file_but_not_in_a_request() -> None:
    obj = {"name": "x", "port": 80.0}
    assert parse_service_definition(obj, where="service", strict=True).record.port == 80
    assert "number 80.0" in parse_error(obj)
    assert "expected int" in parse_error({"name": "x", "port": 80.5}, "service")


def test_token_is_stored_in_the_definition() -> None:
    assert parse({"Name": "x", "Token": "t"}).token == "t"
    assert "Token of type string" in parse_error({"Name": "x", "Token": 1})


def test_unknown_field_in_a_file_is_reported_with_its_full_path() -> None:
    obj = {"name": "x", "weights": {"pasing": 1}}
    assert parse_error(obj, "services[2]") == (
        "invalid config key services[2].Weights.pasing (did you mean passing?)"
    )


def test_omitted_weight_is_1_in_a_file_and_0_in_a_request() -> None:
    obj = {"name": "x", "weights": {"passing": 3}}
    assert parse(obj).record.weight_warning == 0
    assert parse_service_definition(obj, where="service", strict=True).record.weight_warning == 1


def test_unknown_fields_are_ignored_unless_strict() -> None:
    obj = {"Name": "x", "FromTheFuture": 1, "Weights": {"Passing": 1, "Warning": 1, "Other": 2}}
    assert parse_service_definition(obj, where="services/x", strict=False).name == "x"


@pytest.mark.parametrize("name", ["_foo", "a b", "x.y", "n" * 64])
def test_name_that_is_not_a_dns_label_causes_a_warning(name: str) -> None:
    assert name in definition_warnings(parse({"Name": name}))[0]
    assert definition_warnings(parse({"Name": "web-1"})) == ()


@pytest.mark.parametrize(
    "address", ["10.0.0.1 ", "10.0.0.300", "10.0.0.1:80", "http://db", "$HOST_IP", "[::1]"]
)
def test_invalid_address_causes_a_warning(address: str) -> None:
    (warning,) = definition_warnings(parse({"Name": "web", "Address": address}))
    assert f'its address "{address}" is neither an IP address nor a host name' in warning
    for good in ("10.0.0.1", "::1", "db", "db-1.example.com.", "db_1.k8s", "3com", "müller.de", ""):
        assert definition_warnings(parse({"Name": "web", "Address": good})) == ()


text = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
records = values(
    ServiceRecord,
    id=text.filter(bool),
    name=text.filter(bool),
    tags=st.lists(text, max_size=3).map(tuple),
    port=st.integers(0, 65535),
    address=text.filter(lambda address: address not in {"0.0.0.0", "::", "[::]"}),
    tagged_addresses=st.dictionaries(
        text, st.builds(TaggedAddress, text, st.integers(0, 65535)), max_size=3
    ),
    meta=st.dictionaries(st.from_regex(r"[A-Za-z0-9_]{1,9}", fullmatch=True), text, max_size=3),
    weight_passing=st.integers(1, 65535),
    weight_warning=st.integers(0, 65535),
    enable_tag_override=st.booleans(),
    given_empty=st.none(),
)


@given(records)
def test_definition_round_trips_through_json(record: ServiceRecord) -> None:
    definition = ServiceDefinition(record)
    stored = json.loads(json.dumps(definition_to_json(definition)))
    assert parse_service_definition(stored, where="services/x", strict=False) == definition


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | text,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(text, inner, max_size=3),
    max_leaves=8,
)
field_names = st.sampled_from(
    ["Name", "ID", "tags", "Port", "address", "TaggedAddresses", "meta", "Weights", "check", "x"]
)


@given(st.dictionaries(field_names, json_values, max_size=5) | json_values, st.booleans())
def test_any_json_is_a_definition_or_a_definition_error(obj: object, strict: bool) -> None:
    try:
        definition = parse_service_definition(obj, where="", strict=strict)
    except FieldError:
        return
    assert definition.record.name == definition.name


def test_too_many_tags_are_rejected() -> None:
    body = {"Name": "web", "Tags": ["t"] * 8193}
    with pytest.raises(FieldError, match="at most 8192 tags"):
        parse_service_definition(body, where="", strict=True)


@pytest.mark.parametrize(
    ("name", "port", "is_different"),
    [("db", 81, True), ("db", 80, False), ("db", 0, False), ("web", 81, False)],
)
def test_services_collide_only_if_both_name_and_port_differ(name, port, is_different):
    assert are_different_services(defined("web", Port=80), defined(name, Port=port)) is is_different


def test_reserved_metadata_cannot_be_registered_but_can_be_restored_and_searched():
    meta = {"consul-version": "1"}
    with pytest.raises(FieldError, match="reserved"):
        defined(Meta=meta)
    restored = parse_service_definition({"Name": "web", "Meta": meta}, where="", strict=False)
    assert (restored.record.meta, check_metadata(meta, is_filter=True)) == (meta, None)


def test_serialized_definition_keeps_tokens_checks_and_the_default_port():
    ports = [{"Name": "admin", "Port": 81}, {"Name": "http", "Port": 80, "Default": True}]
    definition = defined(Token="a", Ports=ports, Check={"AliasNode": "far", "Token": "b"})
    body = definition_to_json(definition)
    assert defined(**body) == definition
    assert (body["Port"], default_port(body), default_port({"Port": 5})) == (0, 80, 5)


@pytest.mark.parametrize(("own", "used"), [("", "parent"), ("own", "own")])
def test_sidecar_has_a_token_unless_the_tokens_of_its_service_were_removed(own, used):
    definition = defined(Token="parent", Connect={"SidecarService": {"Token": own}})
    assert sidecar_of(definition, port=1).token == used
    assert sidecar_of(definition.without_tokens(), port=1).token == ""


def test_tag_override_gets_a_warning_for_the_log():
    (warning,) = definition_warnings(parse({"Name": "web", "EnableTagOverride": True}))
    assert "enable_tag_override has no effect" in warning
