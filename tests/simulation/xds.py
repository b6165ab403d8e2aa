"""An xDS client of a simulated agent."""

from contextlib import suppress

import h2.connection

from svcmesh.integrations.xds.messages import ENDPOINTS, METHOD
from svcmesh.lib.golang.protobuf import text
from tests.simulation.kernel.sockets import TcpSocket


class Subscription:
    """An xDS client of the endpoints of `payroll`."""

    def __init__(self, host, *, token=""):
        request = text(3, "payroll") + text(4, ENDPOINTS)
        self._h2, self._socket = h2.connection.H2Connection(), TcpSocket(host=host)
        self._h2.initiate_connection()
        names = {":method": "POST", ":scheme": "http", ":path": METHOD, ":authority": "a"}
        self._h2.send_headers(1, [*names.items(), *([("x-consul-token", token)] if token else [])])
        self._h2.send_data(1, b"\0" + len(request).to_bytes(4, "big") + request)
        with suppress(BlockingIOError):
            self._socket.connect(("127.0.0.1", 8502))
        self._socket.send(self._h2.data_to_send())

    def news(self):
        """Return the data and the header fields that have arrived since the last call."""
        events = self._h2.receive_data(self._socket.recv(2**20))
        data = b"".join(getattr(event, "data", b"") for event in events)
        return data, dict(field for event in events for field in getattr(event, "headers", ()))
