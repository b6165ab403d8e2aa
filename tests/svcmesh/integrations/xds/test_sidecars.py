"""Sidecar resources, compared with encodings that Envoy is known to accept."""

import json
from base64 import b64encode

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import MeshServiceRecord
from svcmesh.integrations.xds.clusters import clusters
from svcmesh.integrations.xds.encoding import encode
from svcmesh.integrations.xds.listeners import listeners
from svcmesh.integrations.xds.sidecars import Sidecar, names
from svcmesh.integrations.xds.tls import secrets
from svcmesh.lib.golang.protobuf import nested_fields_untrusted, text_untrusted
from svcmesh.mesh.records import CertificateAuthority

DOMAIN = "11111111-2222-4333-8444-555555555555"
DB = {"DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9191}


def sidecar(protocol: str = "tcp", **proxy: object) -> Sidecar:
    shown = {"DestinationServiceName": "web", "LocalServicePort": 80, "Expose": {}, **proxy}
    record = MeshServiceRecord(
        "p", "p", port=21000, kind="connect-proxy", stands_for="web", proxy=json.dumps(shown)
    )
    return Sidecar(
        record,
        CertificateAuthority(DOMAIN, ()),
        "dc1",
        protocols=dict.fromkeys([*names(record), "db"], protocol),
        defaults={},
        queries={},
    )


def test_a_secret_is_written_as_envoy_reads_it():
    made = secrets("LEAF", "KEY", ["ROOTS"], [])
    assert made["leaf"].hex() == "0a046c656166120f0a0612044c45414612051203" + "4b4559"
    assert made["roots"].hex() == "0a05726f6f747322090a0712" + "05524f4f5453"


def test_durations_numbers_and_maps_are_written_as_protocol_buffers():
    cluster = {"name": "a", "type": "EDS", "connect_timeout": "0.25s"}
    made = encode("envoy.config.cluster.v3.Cluster", cluster)
    assert made == b"\n\x01a\x10\x03\x22\x05\x10\x80\xe5\x9aw"
    with pytest.raises(KeyError, match="colour"):
        encode("envoy.config.cluster.v3.Cluster", {"colour": 1})
    assert b64encode(b"") == b""


def test_sidecar_has_an_inbound_listener_and_one_per_upstream():
    upstream = {"DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9191}
    one = sidecar(
        Upstreams=[upstream, {**upstream, "Datacenter": "dc2", "LocalBindAddress": "::1"}]
    )
    assert [*clusters(one)] == ["app", "db.connect", "db.connect.dc2"]
    assert [*listeners(one, {})] == ["inbound", "out-127.0.0.1:9191", "out-[::1]:9191"]
    assert b"/dc/dc2/svc/db" in clusters(one)["db.connect.dc2"]


@pytest.mark.parametrize(("protocol", "is_http"), [("tcp", False), ("http", True), ("grpc", True)])
def test_protocol_selects_the_http_or_tcp_filter(protocol, is_http):
    made = listeners(sidecar(protocol), {})["inbound"]
    assert (b"HttpConnectionManager" in made) is is_http
    assert (b"TcpProxy" in made) is not is_http


@pytest.mark.parametrize("protocol", ["tcp", "http", "http2", "grpc"])
def test_inbound_listener_negotiates_http2_only_for_services_that_speak_it(protocol):
    made = listeners(sidecar(protocol), {})["inbound"]
    assert (b'"\x02h2"\x08http/1.1' in made) is (protocol in ("http2", "grpc"))


def test_proxy_settings_override_proxy_defaults():
    one = sidecar(Config={"bind_port": 9999, "envoy_listener_json": "{}"})
    one = replace(one, defaults={"bind_port": 1, "bind_address": "10.0.0.9"})
    assert one.config == {"bind_port": 9999, "bind_address": "10.0.0.9"}
    assert one.ignored_settings == ["Config.envoy_listener_json"]


def test_setting_of_the_wrong_type_is_reported_and_ignored():
    one = sidecar(Config={"bind_port": True, "local_connect_timeout_ms": "soon"})
    assert one.ignored_settings == [
        "Config.bind_port (expected a number from 1 to 65535)",
        "Config.local_connect_timeout_ms (expected a number from 1 to 4294967295)",
    ]
    assert {*listeners(one, {})} == {"inbound"}


def test_upstream_settings_are_applied_or_reported():
    upstream = {"DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9191}
    given = {
        "connect_timeout_ms": 250,
        "protocol": "HTTP",
        "limits": [{"max_connections": 1, "x": 1}],
    }
    one = sidecar(Upstreams=[upstream | {"Config": given}])
    assert one.ignored_settings == ["Config.limits.x of the upstream db"]
    assert b"\x22\x05\x10\x80\xe5\x9aw" in clusters(one)["db.connect"]  # connect_timeout
    assert b"HttpConnectionManager" in listeners(one, {})["out-127.0.0.1:9191"]


def test_prepared_query_upstream_accepts_its_service_in_any_datacenter():
    upstreams = [
        {"DestinationType": "prepared_query", "DestinationName": name, "LocalBindPort": port}
        for port, name in enumerate(("near", "gone"), start=9000)
    ]
    one = replace(sidecar(Upstreams=upstreams), queries={"near": "db", "gone": ""})
    assert {*clusters(one)} == {"app", "near.query"}
    assert {*listeners(one, {})} == {"inbound", "out-127.0.0.1:9000"}
    assert rb"/dc/[^/]+/svc/(?i:db)" in clusters(one)["near.query"]
    assert one.ignored_settings == ["the upstream gone, as there is no such prepared query"]


def test_upstreams_with_the_same_destination_keep_their_own_settings():
    one = sidecar(Upstreams=[DB, DB | {"LocalBindPort": 9192, "Config": {"protocol": "grpc"}}])
    made = clusters(one)
    assert [b"HttpProtocolOptions" in made[name] for name in ("db.connect", "db.connect~2")] == [
        False,
        True,
    ]
    assert text_untrusted(made["db.connect~2"], 3, 2) == "db.connect"  # EDS service name


def test_upstreams_that_cannot_be_bound_are_reported():
    same = DB | {"DestinationName": "cache", "LocalBindAddress": "localhost"}
    one = sidecar(Upstreams=[same, DB, DB | {"LocalBindAddress": "db.example"}])
    assert [*listeners(one, {})] == ["inbound", "out-127.0.0.1:9191"]
    assert one.ignored_settings == [
        "the upstream cache, because a later upstream has the same local address and port",
        "the upstream db, because its LocalBindAddress is not an IP address",
    ]


def test_exposed_paths_can_share_a_port():
    path = {"ListenerPort": 21500, "LocalPathPort": 80, "Protocol": "http"}
    one = sidecar(Expose={"Paths": [path | {"Path": "/health"}, path | {"Path": "/metrics"}]})
    made = listeners(one, {})["paths-21500"]
    assert (b"/health" in made, b"/metrics" in made) == (True, True)


@pytest.mark.parametrize(("service", "label"), [("db.eu", "db_eu"), ("app", "app_upstream")])
def test_metric_label_of_an_upstream_is_one_unambiguous_word(service, label):
    made = clusters(sidecar(Upstreams=[DB | {"DestinationName": service}]))
    assert text_untrusted(made[f"{service}.connect"], 28) == label


@pytest.mark.parametrize(("protocol", "idle_timeout_field"), [("tcp", 8), ("http", 24)])
def test_idle_timeouts_are_disabled_in_both_directions(protocol, idle_timeout_field):
    for listener in listeners(sidecar(protocol, Upstreams=[DB]), {}).values():
        assert {*nested_fields_untrusted(listener, 3, 3, 4, 2, idle_timeout_field)} == {b""}


def test_exposed_paths_listen_on_the_bind_address():
    path = {"ListenerPort": 21500, "LocalPathPort": 80, "Protocol": "http", "Path": "/health"}
    one = sidecar(Expose={"Paths": [path]}, Config={"bind_address": "127.0.0.77"})
    assert b"127.0.0.77" in listeners(one, {})["paths-21500"]
