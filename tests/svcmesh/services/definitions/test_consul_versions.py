import pytest

from svcmesh.services.definitions.consul_versions import too_new_for

REGISTRATION = {
    "SocketPath": "/run/web.sock",
    "Ports": [],
    "Connect": {"SidecarService": {"Checks": [{"TCPUseTLS": True}, {"TCPUseTLS": True}]}},
}


@pytest.mark.parametrize(
    ("version", "missing"),
    [
        ("", ["SocketPath", "TCPUseTLS"]),
        ("1.9.17", ["SocketPath", "TCPUseTLS"]),
        ("v1.10.0", ["TCPUseTLS"]),
        ("1.16.0+ent", []),
    ],
)
def test_each_field_that_a_version_lacks_is_reported_once(version, missing):
    assert [text.split()[0] for text in too_new_for(version, REGISTRATION)] == missing
