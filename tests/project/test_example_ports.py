"""`make cluster` names a port that is in use, before it starts any process."""

import runpy
import socket
from pathlib import Path

import pytest

START = Path(__file__).parents[2] / "examples/start.py"
pytestmark = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")


def port_error(port):
    config = {"client_addr": "127.0.0.1", "ports": {"http": port}, "services": []}
    try:
        runpy.run_path(str(START))["require_free_ports"]({"n1": config})
    except SystemExit as error:
        return str(error)
    return ""


@pytest.mark.parametrize("host", ["::", "::ffff:127.0.0.1"])
def test_ipv6_listener_that_accepts_ipv4_is_reported(host):
    with socket.create_server((host, 0), family=socket.AF_INET6, dualstack_ipv6=True) as listener:
        port = listener.getsockname()[1]
        assert f":{port} is in use by " in port_error(port)


def test_ipv6_only_listener_is_ignored():
    with socket.create_server(("::", 0), family=socket.AF_INET6) as listener:
        assert "[::]" not in port_error(listener.getsockname()[1])
