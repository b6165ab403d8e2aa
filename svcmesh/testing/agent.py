"""Runs `svcmesh agent -dev` as a child process on free loopback ports."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from svcmesh.client import arguments
from svcmesh.errors import SvcmeshError
from svcmesh.lib.files import STATE_FILE, read_limited
from svcmesh.net.api_connection import PREFIXES

HOST: Final = "127.0.0.1"
PORT_FLAGS: Final = ("http-port", "dns-port", "serf-lan-port", "serf-wan-port", "server-port")
ATTEMPTS_MAX: Final = 5
POLL_S: Final = 0.02

_PORT_IN_USE: Final = r"(?i)already in use|only one usage of each socket address"
"""The error on Unix, and on Windows."""

_PROGRAM: Final = """
import os, runpy, threading
pipe = os.dup(0)  # On Windows, a pending read of descriptor 0 would keep libraries from loading.
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
threading.Thread(target=lambda: (os.read(pipe, 1), os._exit(1)), daemon=True).start()
runpy.run_module("svcmesh", run_name="__main__")
"""
"""Runs the agent until its standard input is closed, so that it cannot outlive a killed test."""

_EXTERNAL_PROGRAM: Final = """
import os, signal, sys
agent = os.getpid()
if os.fork():
    os.execv(sys.argv[1], sys.argv[1:])
os.read(0, 1)
if os.getppid() == agent:
    os.kill(agent, signal.SIGKILL)
"""
"""Runs the command in its arguments, and kills it when its standard input is closed."""

_EXTERNAL_PROGRAM_ON_WINDOWS: Final = """
import os, subprocess, sys, threading
agent = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL)
threading.Thread(target=lambda: (os.read(0, 1), agent.kill()), daemon=True).start()
os._exit(agent.wait())
"""
"""The same without `fork`."""


class AgentStartError(SvcmeshError):
    """The agent exited or did not become ready in time. The message includes its log."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DevAgent:
    """The addresses and the log of a running test agent. It listens on 127.0.0.1."""

    http_port: int
    dns_port: int
    log_path: Path
    """The log file, which is deleted when the agent stops."""

    @property
    def address(self) -> str:
        """The URL of the HTTP API, to pass to `Client` or `AsyncClient`."""
        return f"http://{HOST}:{self.http_port}"

    @property
    def env(self) -> dict[str, str]:
        """Environment variables that point clients and the command line at this agent."""
        return {f"{prefix}HTTP_ADDR": f"{HOST}:{self.http_port}" for prefix in PREFIXES} | {
            f"{prefix}HTTP_SSL": "false" for prefix in PREFIXES
        }

    def log(self) -> str:
        """Return what the agent has logged so far."""
        return read_limited(self.log_path, STATE_FILE).decode(errors="replace")


@contextmanager
def dev_agent(config: str = "", *, timeout_s: float = 60.0) -> Iterator[DevAgent]:
    """Run an empty single-server agent for the duration of a `with` block.

    Entering blocks until the agent accepts KV writes. The agent keeps its state in memory.

    Args:
        config: Further settings in HCL, such as `datacenter = "test"`. Addresses and the ports of
            HTTP, DNS, gossip and RPC cannot be changed.
        timeout_s: How long to wait for the agent to start.

    Raises:
        AgentStartError: The agent did not start, for example because `config` is invalid.
    """
    config = arguments.text("config", config)
    deadline_at = time.monotonic() + arguments.seconds("timeout_s", timeout_s)
    for attempt in range(1, ATTEMPTS_MAX + 1):
        with ExitStack() as stack:
            directory = stack.enter_context(
                tempfile.TemporaryDirectory(prefix="svcmesh-test-", ignore_cleanup_errors=True)
            )
            ports = {flag: stack.enter_context(_reserved_port()) for flag in PORT_FLAGS}
            agent = DevAgent(
                http_port=ports["http-port"],
                dns_port=ports["dns-port"],
                log_path=Path(directory, "agent.log"),
            )
            process = stack.enter_context(_running(ports, config, agent.log_path))
            while process.poll() is None:
                if _is_ready(agent):
                    yield agent
                    return
                if time.monotonic() > deadline_at:
                    raise AgentStartError(f"agent not ready after {timeout_s:g} s:\n{agent.log()}")
                time.sleep(POLL_S)
            if attempt == ATTEMPTS_MAX or not re.search(_PORT_IN_USE, agent.log()):
                raise AgentStartError(f"agent exited with {process.returncode}:\n{agent.log()}")


@contextmanager
def _reserved_port() -> Iterator[int]:
    """Provide a free TCP port, and keep the system from assigning it to another process.

    On Linux, the agent can listen on a port that this socket has bound without listening. Other
    systems do not allow that, and UDP ports cannot be reserved, so the caller must be able to
    retry.
    """
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((HOST, 0))
        port: int = reservation.getsockname()[1]
        if sys.platform != "linux":
            reservation.close()
        yield port


def _program() -> list[str]:
    """Return the arguments for `python -c` that run the `svcmesh` command."""
    if find_spec("svcmesh.agent") is not None:
        return [_PROGRAM]
    if (path := shutil.which("svcmesh")) is None:
        raise AgentStartError(
            "svcmesh-client does not include the agent, and there is no `svcmesh` on PATH. Install "
            "the svcmesh executable or Debian package, or replace svcmesh-client with svcmesh."
        )
    return [_EXTERNAL_PROGRAM_ON_WINDOWS if sys.platform == "win32" else _EXTERNAL_PROGRAM, path]


@contextmanager
def _running(ports: dict[str, int], config: str, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    # `-P` keeps modules in the current directory from shadowing those of the agent.
    command = [sys.executable, "-P", "-c", *_program(), "agent", "-dev", "-node=test"]
    command += [f"-bind={HOST}", f"-client={HOST}"]
    command += [f"-{flag}={port}" for flag, port in ports.items()]
    command += [f"-hcl={config}"] if config else []
    # Settings for the user's real agent, or for systemd, must not apply to this one.
    ignored = (*PREFIXES, "NOTIFY_SOCKET")
    env = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
    with (
        log.open("wb") as output,
        subprocess.Popen(  # noqa: S603 -- runs svcmesh
            command, stdin=subprocess.PIPE, stdout=output, stderr=output, env=env
        ) as process,
    ):
        try:
            yield process
        finally:
            # Leaving the block closes standard input, which also stops the agent. On Windows,
            # `process` can be a launcher, and killing only that would leave the log file open.
            if sys.platform != "win32":
                process.kill()


def _is_ready(agent: DevAgent) -> bool:
    # Only the log proves that this agent has the port, and not another program.
    if "agent running!" not in agent.log():
        return False
    with (
        suppress(OSError, HTTPException),
        closing(HTTPConnection(HOST, agent.http_port, timeout=1.0)) as connection,
    ):
        connection.request("GET", "/v1/status/leader")
        response = connection.getresponse()
        return response.status == 200 and bool(json.loads(response.read()))
    return False
