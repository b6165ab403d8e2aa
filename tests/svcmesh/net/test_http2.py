import inspect
import runpy
from pathlib import Path
from types import ModuleType

import h2.config
import h2.events
import pytest

from svcmesh.net.http2 import Http2State


def frame(kind, payload=b""):
    return len(payload).to_bytes(3) + bytes([kind, 0]) + bytes(4) + payload


@pytest.mark.parametrize("is_client", [True, False])
def test_connection_continues_after_a_frame_of_any_extension(is_client):
    connection = Http2State(h2.config.H2Configuration(client_side=is_client))
    connection.initiate_connection()
    preface = b"" if is_client else b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    extensions = b"".join(frame(kind, b"\0\2ab") for kind in range(11, 256))
    events = connection.receive_data(preface + frame(4) + extensions + frame(6, bytes(8)))
    assert isinstance(events[-1], h2.events.PingReceived)


@pytest.mark.parametrize("name", ["_receive_unknown_frame", "_frame_dispatch_table"])
def test_connection_works_with_an_h2_that_has_renamed_a_private_name(name, monkeypatch):
    renamed = ModuleType("h2.connection")
    renamed.__package__ = "h2"
    exec(inspect.getsource(h2.connection).replace(name, "_renamed"), vars(renamed))
    monkeypatch.setattr(h2, "connection", renamed)
    state = runpy.run_path(inspect.getfile(Http2State))["Http2State"]
    connection = state(h2.config.H2Configuration(client_side=True))
    connection.initiate_connection()
    events = connection.receive_data(frame(4) + frame(6, bytes(8)))
    assert isinstance(events[-1], h2.events.PingReceived)


def test_no_other_module_uses_the_connection_of_h2():
    source = Path(__file__).parents[3] / "svcmesh"
    using = [path for path in source.rglob("*.py") if "H2Connection" in path.read_text()]
    assert using == [source / "net/http2.py"]
