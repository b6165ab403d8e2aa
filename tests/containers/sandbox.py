"""Runs programs inside the namespaces that `sandbox.sh` has created."""

import json
import os
import subprocess
import sys
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from dnslib import DNSRecord

from tests.interop.processes import PATIENCE_S, fetch

HOST_IP = "10.99.0.1"
SVCMESH = (sys.executable, "-m", "svcmesh_cli")


class Sandbox:
    def __init__(self):
        # The tests change routes and firewall rules, which must not be the machine's.
        assert b"sandbox.sh" in Path("/proc/1/cmdline").read_bytes(), "not inside sandbox.sh"
        self.shared = Path(os.environ["SANDBOX_SHARED"])
        self.tools = Path(os.environ["SANDBOX_TOOLS"])
        enter = ("nsenter", "--mount", f"--target={os.environ['SANDBOX_PID']}")
        self.enter = (*enter, "env", "-i", "HOME=/root", "PATH=/usr/sbin:/usr/bin")
        """The prefix of a command that runs in the engine's file system."""

    def log(self, name):
        return (self.shared / f"{name}.log").read_text(errors="replace")

    @contextmanager
    def daemon(self, name, *command):
        """Run a program during the block. Pytest shows the end of its log if a test fails."""
        with (
            (self.shared / f"{name}.log").open("w") as log,
            subprocess.Popen(command, stdout=log, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.kill()
                print(f"--- {name}\n{self.log(name)[-3000:]}")


def run(*command, stdin="", check=True):
    """Return a command's output, followed by its error output unless `check` is set."""
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE_S
    )
    assert not (check and done.returncode), f"{command}\n{done.stdout}{done.stderr}"
    return (done.stdout + ("" if check else done.stderr)).strip()


def api(path, put=None):
    """Send a GET request, or a PUT with the JSON body `put`, to the agent on loopback."""
    body, method = (None, "GET") if put is None else (json.dumps(put).encode(), "PUT")
    request = urllib.request.Request(f"http://127.0.0.1:8500/v1/{path}", body, method=method)
    return json.loads(fetch(request, timeout_s=30) or "null")


def resolve(service, server="127.0.0.1", port=8600):
    """Return the addresses that DNS has for a service."""
    response = DNSRecord.question(f"{service}.service.consul").send(server, port, timeout=5)
    return {str(record.rdata) for record in DNSRecord.parse(response).rr}


@contextmanager
def always_in_dns(*services, server="127.0.0.1"):
    """Look up the services continuously during the block, and fail if any answer is empty."""
    is_done = threading.Event()

    def watch():
        while True:
            for service in services:
                assert resolve(service, server), f"{service} has left DNS"
            if is_done.wait(0.02):
                return

    with ThreadPoolExecutor() as pool:
        watching = pool.submit(watch)
        try:
            yield
        finally:
            is_done.set()
        watching.result()
