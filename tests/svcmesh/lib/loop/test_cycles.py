"""The patches of asyncio are optional. `test_abandoned_requests.py` tests their effect."""

from asyncio import BaseEventLoop, selector_events

import pytest

from svcmesh.lib.loop.cycles import prevent_asyncio_cycles


@pytest.mark.parametrize("missing", ["class", "method"])
def test_private_name_that_asyncio_lacks_is_not_patched(monkeypatch, missing):
    class Loop(BaseEventLoop):
        pass

    class Transport:
        pass

    monkeypatch.setattr("svcmesh.lib.loop.cycles.BaseEventLoop", Loop)
    monkeypatch.setattr(selector_events, "_SelectorSocketTransport", Transport)
    if missing == "class":
        monkeypatch.delattr(selector_events, "_SelectorSocketTransport")
    prevent_asyncio_cycles.__wrapped__()
    assert not hasattr(Transport, "_call_connection_lost")
    assert Loop.create_connection is not BaseEventLoop.create_connection
