"""Runs the real command line against a simulated agent."""

import io
from contextlib import redirect_stderr, redirect_stdout, suppress
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

from cli.main import main
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.kernel.sockets import TcpSocket


class Result(NamedTuple):
    status: int
    output: str
    """Standard output and standard error."""


def run_cli(node, command, *args):
    """Run `svcmesh COMMAND ARGS...` on the host of `node`, with the test's ACL token."""
    output = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
    with (
        patch("socket.create_connection", partial(_BlockingConnection, node)),
        redirect_stdout(output),
        redirect_stderr(output),
    ):
        status = main([command, "-http-addr=127.0.0.1:8500", f"-token={node.token}", *args])
    return Result(status, output.buffer.getvalue().decode())


class _BlockingConnection(io.RawIOBase):
    """A simulated TCP connection that runs the simulation while it waits for data."""

    def __init__(self, host, address, timeout_s):
        self._socket, self._timeout_s = TcpSocket(host=host), timeout_s
        self.setsockopt, self.sendall = self._socket.setsockopt, self._socket.send
        with suppress(BlockingIOError):
            self._socket.connect(address)

    def recv(self, size):
        return self.read(size)

    def makefile(self, mode):
        return io.BufferedReader(self)

    def readable(self):
        return True

    def readinto(self, buffer):
        if not scheduler.run(self._timeout_s, until=self._socket.is_readable):
            raise TimeoutError("timed out")
        return self._socket.recv_into(buffer)

    def close(self):
        self._socket.close()
        super().close()
