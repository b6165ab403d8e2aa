"""Requests to the Eureka port of a simulated agent."""

import json
from base64 import b64encode
from contextlib import suppress

from tests.simulation.clients import Request
from tests.simulation.kernel.sockets import TcpSocket

PORT = 8761


class EurekaRequest(Request):
    """A request from `host` to the agent at the address `to`. `path` follows `prefix`."""

    def __init__(
        self, host, method, path, body=None, *, to="127.0.0.1", token="", prefix="/eureka/apps/"
    ):
        content = json.dumps(body) if body else ""
        head = f"{method} {prefix}{path} HTTP/1.0\r\nHost: localhost\r\nAccept: application/json"
        if token:
            head += f"\r\nAuthorization: Basic {b64encode(f'any:{token}'.encode()).decode()}"
        self._socket = TcpSocket(host=host)
        with suppress(BlockingIOError):
            self._socket.connect((to, PORT))
        self._socket.send(f"{head}\r\nContent-Length: {len(content)}\r\n\r\n{content}".encode())
