import socket

import pytest

from svcmesh.diagnostics import ports


def test_process_that_uses_a_port_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert ports.taken_ports({port: "HTTP"}) == []  # The current process is ignored.
        monkeypatch.setattr(ports.os, "getpid", lambda: 0)
        (found,) = ports.taken_ports({port: "HTTP"})
    assert found.startswith(f"port {port} (HTTP) is taken by ")
    assert "(process " in found
