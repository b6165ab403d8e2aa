"""Runs the agent that creates a datacenter's Raft cluster, for as long as `svcmesh init` needs it.

As a program, this module is that agent. It reads its settings from standard input, which keeps
secrets out of its arguments, and exits when standard input closes, even if `init` was killed.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from svcmesh.lib.files import CONFIG_FILE
from svcmesh.net.api_connection import ApiConnection

from ...client import Client
from ...errors import CommandError

STOP_S: Final = 15.0
LOG_LINES: Final = 5
WITHHELD: Final = ("SVCMESH_JOIN_TOKEN", "NOTIFY_SOCKET")
"""Variables that are meant for `init`. The agent's user could read them in the agent's process."""


class TemporaryAgent:
    """A running agent whose only API is a Unix socket in a private directory."""

    def __init__(self, process: subprocess.Popen[bytes], socket: Path, log: IO[bytes]) -> None:
        self._process, self._socket, self._log = process, socket, log

    def client(self, token: str = "") -> Client:
        """Return an API client that uses `token`.

        Raises:
            CommandError: The agent has exited.
        """
        if self._process.poll() is not None:
            raise CommandError(
                f"The temporary agent failed:\n{self.log_tail()}\nFix the cause and try again."
            )
        return Client(ApiConnection(socket_path=str(self._socket), token=token))

    def log_tail(self) -> str:
        """Return the last lines of the agent's output."""
        content = os.pread(self._log.fileno(), 1 << 20, 0).decode(errors="replace")
        return "\n".join(content.strip().splitlines()[-LOG_LINES:])


@contextmanager
def temporary_agent(
    settings: str, *, user: tuple[int, int] | None, lock_fd: int
) -> Iterator[TemporaryAgent]:
    """Run a server with the HCL `settings` as `user`. It holds `lock_fd` until it exits.

    The agent's log is deleted afterward, so its last lines are added to a `CommandError` that the
    block raises. They often have the cause, such as a full disk.
    """
    with (
        tempfile.TemporaryDirectory(prefix="svcmesh-") as directory,
        tempfile.TemporaryFile() as log,
    ):
        if user is not None:
            os.chown(directory, *user)
        socket = Path(directory, "http.sock")
        overrides = {
            "addresses": {"http": f"unix://{socket}"},
            "ports": {"dns": -1, "grpc": -1},
            "log_level": "warn",
        }
        given = [directory, settings, json.dumps(overrides)]
        # The bundle's interpreter runs with -I, so that the host's PYTHONHOME cannot break it.
        isolation = "-I" if sys.flags.isolated else "-P"
        process = subprocess.Popen(  # noqa: S603 -- runs this module
            [sys.executable, isolation, "-m", __name__, "-bootstrap-expect=1"],
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            bufsize=0,
            cwd="/",
            env={name: value for name, value in os.environ.items() if name not in WITHHELD},
            pass_fds=[lock_fd],
            user=user and user[0],
            group=user and user[1],
            extra_groups=None if user is None else [],
        )
        assert process.stdin is not None
        agent = TemporaryAgent(process, socket, log)
        try:
            # If the agent has already failed, `TemporaryAgent.client` reports why.
            with suppress(BrokenPipeError):
                process.stdin.write(f"{json.dumps(given)}\n".encode())
            yield agent
        except CommandError as error:
            if (tail := agent.log_tail()) not in error.text:
                error.text = f"{tail}\n{error.text}"
            raise
        finally:
            process.stdin.close()
            try:
                process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def _run() -> int:
    from ...main import main

    directory, *fragments = json.loads(sys.stdin.buffer.readline(CONFIG_FILE.bytes_max))

    def stop_at_end_of_input() -> None:
        os.read(sys.stdin.fileno(), 1)
        # A server does not leave the cluster on this signal.
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=stop_at_end_of_input, daemon=True).start()
    status = main(["agent", *sys.argv[1:], *(f"-hcl={text}" for text in fragments)])
    # If `init` was killed, nothing else removes the socket's directory.
    shutil.rmtree(directory, ignore_errors=True)
    return status


if __name__ == "__main__":
    sys.exit(_run())
