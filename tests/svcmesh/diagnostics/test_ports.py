import socket

import pytest

from svcmesh.config import load_config
from svcmesh.diagnostics import ports


def test_process_that_uses_a_port_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        flags = {"dev": True, "bind": "127.0.77.1", "http-port": str(port), "dns-port": "-1"}
        config = load_config(flags, ())
        assert port not in ports.taken_ports(ports.port_uses(config))  # This process is ignored.
        monkeypatch.setattr(ports.os, "getpid", lambda: 0)
        *_, found, remedy = ports.port_conflicts(config)
        for address, is_taken in (("127.0.77.1", False), ("0.0.0.0", True)):
            uses = ports.port_uses(load_config({**flags, "client": address}, ()))
            assert (port in ports.taken_ports(uses)) is is_taken
    assert remedy.endswith("-client")
    assert found.startswith(f"port {port} (HTTP) is taken by ")
    assert "(process " in found
