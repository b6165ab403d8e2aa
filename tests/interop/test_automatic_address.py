"""The address that `init` and a plain agent choose on hosts with real bridges."""

import sys

import pytest

from tests.interop.interfaces import run_on

pytestmark = pytest.mark.interop

SVCMESH = (sys.executable, "-m", "svcmesh_cli")
PUBLIC = "card eth0 11.0.0.3/24; ip route add default via 11.0.0.1"
DOCKER = "bridge docker0 172.17.0.1/16; card veth1; ip link set veth1 master docker0"
VM_HOST = "bridge br0 10.1.2.3/24; card eth0; ip link set eth0 master br0"
OVERLAY = "bridge br1 10.1.2.3/24; ip link add vx1 master br1 type vxlan id 1 dstport 4789"


@pytest.mark.parametrize(
    ("host", "status", "text"),
    [
        (f"{PUBLIC}; {DOCKER}", 1, "-bind and one of its addresses: 11.0.0.3 (eth0)\n"),
        ("card eth0 2f00:1::5/64", 1, "-bind and one of its addresses: 2f00:1::5 (eth0)\n"),
        (f"{PUBLIC}; {DOCKER}; card eth1 10.1.2.3/24", 0, "-join=10.1.2.3\n"),
        (f"{DOCKER}; {VM_HOST}; ip route add default via 10.1.2.1", 0, "-join=10.1.2.3\n"),
        (f"{PUBLIC}; {DOCKER}; {OVERLAY}", 0, "-join=10.1.2.3\n"),
    ],
    ids=["docker", "ipv6", "second interface", "bridge with default route", "bridge with uplink"],
)
def test_init_chooses_a_reachable_address_or_asks(tmp_path, host, status, text) -> None:
    folders = f"-config-dir={tmp_path}/etc", f"-data-dir={tmp_path}/data"
    done = run_on(host, *SVCMESH, "init", "-no-start", "-node=n1", *folders)
    assert done.returncode == status, done.stderr
    assert text in done.stdout + done.stderr


def test_agent_on_a_local_bridge_starts_and_warns_and_doctor_reports_it(tmp_path) -> None:
    script = f"""
        "$@" agent -server -bootstrap -node=n1 -data-dir={tmp_path}/data >{tmp_path}/log 2>&1 &
        until "$@" kv put key value; do kill -0 $! || exit; sleep 0.5; done
        "$@" doctor
        kill $!; wait
    """
    done = run_on(f"{PUBLIC}; {DOCKER}", "sh", "-c", script, "sh", *SVCMESH)
    for output in (done.stdout, (tmp_path / "log").read_text()):
        assert "172.17.0.1 is on the local bridge docker0" in " ".join(output.split())
