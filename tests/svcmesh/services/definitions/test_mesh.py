"""Parsing of sidecar and proxy definitions from files and requests."""

import json
from typing import Any

import pytest

from svcmesh.catalog.records import MeshServiceRecord
from svcmesh.errors import ConfigError
from svcmesh.services.definitions.services import (
    definition_to_json,
    parse_service_definition,
    reject_gateways,
    sidecar_of,
)
from svcmesh.services.probes.tcp import SidecarProbe
from tests.svcmesh.services.host import defined

PROXY = {"Name": "p", "Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "a"}}


def parse(obj: dict[str, Any]):
    return parse_service_definition(obj, where="", strict=True)


def test_sidecar_defaults_come_from_its_service():
    web = parse({"ID": "w1", "Name": "web", "Port": 80, "Tags": ["a"],
                 "Connect": {"SidecarService": {}}})  # fmt: skip
    sidecar = sidecar_of(web, port=21000)
    assert sidecar is not None
    record = sidecar.record
    assert isinstance(record, MeshServiceRecord)
    assert (record.id, record.name, record.port, record.tags, record.stands_for) == (
        "w1-sidecar-proxy", "web-sidecar-proxy", 21000, ("a",), "web",
    )  # fmt: skip
    assert json.loads(record.proxy)["LocalServicePort"] == 80
    listening, alias = sidecar.checks
    assert listening.source == SidecarProbe("127.0.0.1:21000")
    assert alias.name == "Connect Sidecar Aliasing w1"


@pytest.mark.parametrize(
    ("address", "sidecar", "expected"),
    [
        ("127.0.0.5", {}, "127.0.0.5"),
        ("127.0.0.5", {"Address": "127.0.0.6"}, "127.0.0.6"),
        ("web.example", {}, ""),
    ],
)
def test_sidecar_address_defaults_to_the_service_ip(
    address: str, sidecar: dict[str, str], expected: str
):
    web = parse({"Name": "web", "Address": address, "Connect": {"SidecarService": sidecar}})
    found = sidecar_of(web, port=21000)
    assert found is not None
    assert found.record.address == expected
    assert found.checks[0].source == SidecarProbe(f"{expected or '127.0.0.1'}:21000")


def test_sidecar_fields_accept_snake_case():
    sidecar = {"port": 9, "tags": ["b"], "proxy": {"upstreams": [
        {"destination_name": "db", "local_bind_port": 5432}]}}  # fmt: skip
    web = parse({"name": "web", "connect": {"sidecar_service": sidecar}})
    found = sidecar_of(web, port=21000)
    assert found is not None
    assert (found.record.port, found.record.tags) == (9, ("b",))
    (upstream,) = json.loads(found.record.proxy)["Upstreams"]
    assert (upstream["DestinationName"], upstream["LocalBindPort"]) == ("db", 5432)


def test_empty_sidecar_fields_are_treated_as_absent():
    service = {"Name": "web", "Port": 80, "Tags": ["a"]}
    proxy = {"DestinationServiceName": "", "local_service_port": 0, "Config": None}
    empty_fields = {
        "name": None,
        "Tags": None,
        "Meta": {},
        "Checks": None,
        "Port": 0,
        "Proxy": proxy,
    }
    bare, full = (
        sidecar_of(parse(service | {"Connect": {"SidecarService": sidecar}}), port=21000)
        for sidecar in ({}, empty_fields)
    )
    assert full == bare


def test_mesh_definitions_round_trip_through_json():
    definition = parse(PROXY | {"Proxy": {"DestinationServiceName": "a", "Config": {"x": 1}}})
    assert parse(definition_to_json(definition)) == definition
    native = parse({"Name": "n", "Connect": {"Native": True}})
    assert parse(definition_to_json(native)) == native
    assert sidecar_of(native, port=1) is None


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"Port": 0}, "Port must be set"),
        ({"Proxy": {}}, "DestinationServiceName must be non-empty"),
        ({"Connect": {"Native": True}}, "cannot also be Connect Native"),
        ({"Kind": "teapot"}, "expected 'connect-proxy'"),
        ({"Kind": "mesh-gateway"}, "gateways are not supported"),
        ({"Proxy": {"DestinationServiceName": "a", "Mode": "transparent"}}, "transparent proxies"),
        ({"Proxy": {"DestinationServiceName": "a", "Upstreams": [{}]}}, "DestinationName"),
    ],
)
def test_invalid_proxy_is_rejected_with_the_reason(change, why):
    with pytest.raises(ConfigError, match=why):
        parse(PROXY | change)


@pytest.mark.parametrize(
    ("sidecar", "why"),
    [
        ({"ID": "x"}, "ID"),
        ({"Connect": {"SidecarService": {}}}, "cannot have its own Connect block"),
        ({"Proxy": "x"}, "Connect.SidecarService: json: cannot unmarshal string"),
        ({"Address": 5}, "cannot unmarshal number into Go struct field .Address"),
    ],
)
def test_invalid_sidecar_is_rejected_with_the_reason(sidecar, why):
    web = parse({"Name": "web", "Connect": {"SidecarService": sidecar}})
    with pytest.raises(ConfigError, match=why):
        sidecar_of(web, port=1)


@pytest.mark.parametrize(
    ("proxy", "host"),
    [
        ({"local_service_address": "127.0.0.77"}, "127.0.0.77"),
        ({"local_service_address": "db.example"}, "127.0.0.1"),
        ({"config": {"bind_address": "127.0.0.8"}}, "127.0.0.8"),
        ({"config": {"bind_address": "::"}}, "127.0.0.1"),
    ],
)
def test_default_check_connects_where_the_sidecar_listens(proxy: dict[str, Any], host: str):
    web = parse({"name": "web", "connect": {"sidecar_service": {"proxy": proxy}}})
    found = sidecar_of(web, port=21000)
    assert found is not None
    assert found.checks[0].source == SidecarProbe(f"{host}:21000")


def test_modes_that_need_no_unsupported_feature_are_kept():
    direct = {"MeshGateway": {"Mode": "none"}}
    upstream = {"DestinationName": "db", "LocalBindPort": 2, "DestinationNamespace": "default"}
    given = {"Mode": "direct", **direct, "Upstreams": [upstream | direct]}
    record = parse(PROXY | {"Proxy": {"DestinationServiceName": "a", **given}}).record
    proxy = json.loads(record.proxy)
    assert (proxy["Mode"], proxy["MeshGateway"]) == ("direct", {"Mode": "none"})
    assert proxy["Upstreams"] == [{"DestinationType": "service", **upstream, **direct}]


@pytest.mark.parametrize("is_inherited", [False, True])
def test_gateway_mode_is_rejected_only_for_another_datacenter(is_inherited: bool):
    def check(datacenter: str) -> None:
        mode = {"MeshGateway": {"Mode": "local"}}
        upstream = {"DestinationName": "db", "LocalBindPort": 1, "Datacenter": datacenter}
        proxy = (
            {"Upstreams": [upstream], **mode} if is_inherited else {"Upstreams": [upstream | mode]}
        )
        service = parse({"Name": "web", "Connect": {"SidecarService": {"Proxy": proxy}}})
        reject_gateways(service, "dc1")

    check("")
    check("DC1")
    with pytest.raises(ConfigError, match="MeshGateway: mesh gateways are not supported"):
        check("dc2")


REMOTE = {"DestinationName": "db", "LocalBindPort": 2, "Datacenter": "dc2"}


@pytest.mark.parametrize(
    "unsupported", [{"Expose": {"Checks": True}}, {"MeshGateway": {"Mode": "local"}}]
)
def test_unsupported_proxy_setting_stops_an_import_but_not_a_restart(unsupported):
    proxy = PROXY["Proxy"] | {"Upstreams": [REMOTE]}
    for body in (PROXY | {"Proxy": proxy}, {"Name": "web", "Connect": {"Native": True}}):
        assert parse_service_definition(body, where="", strict=False, lossless=True)
    body = PROXY | {"Proxy": proxy | unsupported}
    assert parse_service_definition(body, where="", strict=False)
    with pytest.raises(ConfigError, match="not supported"):
        parse_service_definition(body, where="", strict=False, lossless=True)


def test_sidecar_ignores_addresses_that_it_cannot_listen_on():
    proxy = {"LocalServiceAddress": "::1", "Config": {"bind_address": "web.example"}}
    web = defined(Address="web.example", Connect={"SidecarService": {"Proxy": proxy}})
    sidecar = sidecar_of(web, port=7)
    assert (sidecar.record.address, sidecar.checks[0].source.address) == ("", "127.0.0.1:7")


@pytest.mark.parametrize(
    "check", [{"TCP": "db:1"}, {"Name": "Connect Sidecar Listening", "HTTP": "http://db/"}]
)
def test_custom_sidecar_check_never_falls_back_to_loopback(check):
    web = defined(Connect={"SidecarService": {"Check": check | {"Interval": "5s"}}})
    (parsed,) = sidecar_of(web, port=7).checks
    assert not isinstance(parsed.source, SidecarProbe)
