"""Runs a test in its own network, process and mount namespaces.

Nomad, Vault and OpenTofu would otherwise be able to reach other hosts, and Nomad would change the
host's firewall and cgroups. Every process that a sandboxed test starts is killed when it ends, or
when pytest is killed.
"""

import functools
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.interop.processes import PATIENCE_S, Svcmesh, require_program, wait_until

HOST = "192.0.2.1"
"""The only address besides loopback. There is no route to any other host."""

FOLDER = Path("/run/test")
"""The test's home directory. It is short because Nomad creates Unix sockets deep below it."""

MANAGEMENT_TOKEN = "6f1c0f6e-52b1-4c0b-9d4e-0a3f5c7e9b21"
DEFAULT_DENY = f"""
encrypt = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{MANAGEMENT_TOKEN}" agent = "{MANAGEMENT_TOKEN}" }}
}}
"""

_INSIDE = "INTEROP_SANDBOX"
_INHERITED = ("SVCMESH_SEED", "SVCMESH_FAULTS")
_UNSHARE = (
    *("setpriv", "--pdeathsig=KILL"),
    *("unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child", "sh", "-ec"),
)
_SETUP = f"""
ip link set lo up
ip link add eth0 type bridge
ip address add {HOST}/32 dev eth0
ip link set eth0 up
mount -n -t tmpfs none /run
mount -n -t tmpfs none /var/lib
if mountpoint -q /sys/fs/cgroup; then umount -n -R -l /sys/fs/cgroup; fi
mkdir {FOLDER}
"""
_LOG_LINES = 40


def sandboxed(test: Callable[..., None]) -> Callable[..., None]:
    """Make `test` run in a new pytest process in the sandbox, or skip if that is not permitted."""

    @functools.wraps(test)
    def run(**fixtures: object) -> None:
        if _INSIDE not in os.environ:
            _run_in_sandbox(f"{test.__code__.co_filename}::{test.__name__}")
            return
        try:
            test(**fixtures)
        finally:
            for log in sorted(FOLDER.glob("*.log")):
                lines = log.read_text(errors="replace").splitlines()
                sys.stdout.write("\n".join([f"--- {log.name}", *lines[-_LOG_LINES:], ""]))

    return run


def _run_in_sandbox(test_id: str) -> None:
    require_program("setpriv")
    require_program("unshare")
    # Inherit no proxy settings, tokens or addresses.
    environment = {
        _INSIDE: "1",
        "CHECKPOINT_DISABLE": "1",  # Turns off the update checks of HashiCorp's programs.
        "HOME": str(FOLDER),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin:/sbin",
        "TMPDIR": str(FOLDER),
        **{name: os.environ[name] for name in _INHERITED if name in os.environ},
    }
    probe = subprocess.run([*_UNSHARE, _SETUP], env=environment, capture_output=True, text=True)
    if probe.returncode:
        pytest.skip(f"cannot create a network namespace for the test: {probe.stderr.strip()}")
    options = ["-q", "-rs", "--tb=short", "-p", "no:cacheprovider", "-m", "interop"]
    # Tests leave their processes running, because the end of the namespace kills them.
    options += ["-W", "ignore:subprocess:ResourceWarning"]
    command = shlex.join([sys.executable, "-m", "pytest", *options, test_id])
    done = subprocess.run(
        # The `exit` keeps the shell as process 1, where it reaps orphaned processes.
        [*_UNSHARE, f"{_SETUP}{command}\nexit"],
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=4 * PATIENCE_S,
    )
    if done.returncode:
        pytest.fail(done.stdout + done.stderr, pytrace=False)
    if skipped := re.search(r"^SKIPPED \[1\] \S+ (.*)", done.stdout, re.MULTILINE):
        pytest.skip(skipped[1])


def conda_prefix(program: str) -> Path:
    """Return the directory that `make programs` installed `program` in, or skip the test."""
    return Path(require_program(program)).resolve().parents[1]


def start_server(*settings: str) -> Svcmesh:
    """Start a single server on 127.0.0.1 with default-deny ACLs, and wait until they work."""
    flags = [f"-hcl={text}" for text in (DEFAULT_DENY, *settings)]
    server = Svcmesh("server", "127.0.0.1", FOLDER, "-server", "-bootstrap-expect=1", *flags)
    wait_until(lambda: server.http("/v1/acl/policies", token=MANAGEMENT_TOKEN), what="ACLs")
    return server


def create_token(server: Svcmesh, name: str, rules: str) -> str:
    """Create a policy and a token with that policy, and return the token's secret."""
    put = functools.partial(server.http, method="PUT", token=MANAGEMENT_TOKEN)
    put("/v1/acl/policy", body={"Name": name, "Rules": rules})
    return str(put("/v1/acl/token", body={"Policies": [{"Name": name}]})["SecretID"])


def run_command(*command: str) -> str:
    """Run a program with the management token, assert that it succeeds, and return its output."""
    done = subprocess.run(
        command,
        cwd=FOLDER,
        env=os.environ | {"CONSUL_HTTP_TOKEN": MANAGEMENT_TOKEN},
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
