"""Runs probes in virtual time against scripted responses, without sockets."""

import asyncio
from typing import NamedTuple

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition
from tests.support import virtual

TIMEOUT_S = 10.0
CLOSE = None
"""In a script, closes the connection. Otherwise the server leaves it open."""


class Connection(asyncio.Transport):
    """Passes the chunks of `script` to `protocol`, and records what it sends."""

    def __init__(self, protocol, script, address, tls):
        super().__init__()
        self.address, self.tls, self.sent = address, tls, b""
        self._protocol, self._is_closed = protocol, False
        protocol.connection_made(self)
        for chunk in script:
            if chunk is CLOSE:
                self.abort()
            else:
                protocol.data_received(chunk)

    def write(self, data):
        self.sent += data

    def is_closing(self):
        return self._is_closed

    def abort(self):
        if not self._is_closed:
            self._is_closed = True
            self._protocol.connection_lost(None)


class ScriptedDialer:
    def __init__(self, scripts):
        self._scripts, self.connections = iter(scripts), []

    async def tls_context(self, *_):
        return "TLS"

    async def connect(self, new_protocol, address, *, tls, server_name):
        protocol = new_protocol()
        self.connections.append(Connection(protocol, next(self._scripts), address, tls))
        return protocol


class Outcome(NamedTuple):
    status: str
    output: str
    took_s: float
    connections: list[Connection]


def play(probe, *scripts, timeout_s=TIMEOUT_S, tag=""):
    """Run `probe`, and check that it opens one connection for each script and closes them all."""
    dialer = ScriptedDialer(scripts)

    async def main():
        definition = CheckDefinition("c", "c", probe, timeout_s=timeout_s, tag=tag)
        result = await run_probe(definition, dialer, output_bytes_max=4096)
        return Outcome(
            result.status, result.output, asyncio.get_running_loop().time(), dialer.connections
        )

    outcome = virtual.run(main())
    assert [connection.is_closing() for connection in dialer.connections] == [True] * len(scripts)
    return outcome
