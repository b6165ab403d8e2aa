"""Runs a command among made-up interfaces."""

import shlex
import subprocess

import pytest

from tests.interop.processes import PATIENCE_S, require_program

SETUP = """
mount -t sysfs sysfs /sys
ip link set lo up
card() {
    name=$1; shift
    ip link add $name type veth peer $name-p
    ip link set $name addrgenmode none
    ip link set $name up
    for address; do ip address add $address dev $name; done
}
bridge() {
    ip link add $1 type bridge
    ip link set $1 addrgenmode none
    ip link set $1 up
    ip address add $2 dev $1
}
"""


def run_on(host: str, *command: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a new network namespace, after the shell commands in `host`."""
    unshare = [require_program("unshare"), "--net", "--mount"]
    require_program("ip")
    if subprocess.run([*unshare, "true"]).returncode:
        pytest.skip("no permission to create namespaces (unshare)")
    script = f"{SETUP}{host}\nexec {shlex.join(command)}"
    return subprocess.run(
        [*unshare, "sh", "-ec", script], capture_output=True, text=True, timeout=PATIENCE_S
    )
