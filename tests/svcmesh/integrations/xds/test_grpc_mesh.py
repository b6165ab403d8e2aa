"""Proxyless gRPC: mesh resource names, and encodings that gRPC is known to accept."""

import pytest

from svcmesh.integrations.xds.grpc_mesh import client_tls, is_mesh_resource, server_listener


@pytest.mark.parametrize(
    ("name", "expected"),
    [("db.connect", True), ("db.connect.dc2", True), ("server/10.0.0.2:50051", True),
     ("db", False), ("connect", False), ("connect.service.consul", False)],
)  # fmt: skip
def test_mesh_resource_names_are_recognized(name, expected):
    assert is_mesh_resource(name) is expected


def test_a_client_expects_a_certificate_of_its_service():
    made = client_tls("spiffe://x/svc/db")
    # transport_socket is field 24 of a cluster.
    assert made.startswith(b"\xc2\x01")
    assert b"spiffe://x/svc/db" in made


def test_server_listener_has_its_address_and_a_tls_context():
    made = server_listener("server/10.0.0.2:50051", 0)
    assert b"\x12\x0810.0.0.2\x18\x83\x87\x03" in made  # address, port_value
    assert b"DownstreamTlsContext" in made
