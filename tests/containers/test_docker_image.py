"""The image of `packaging/Dockerfile`, under a real Docker engine."""

import json
import os
import signal
from pathlib import Path

import pytest

from tests.containers.sandbox import HOST_IP, api, resolve, run
from tests.interop.processes import fetch, wait_until
from tests.interop.releases import ROOT

pytestmark = [pytest.mark.containers, pytest.mark.usefixtures("image")]

PUBLISH = "--publish=127.0.0.1:8500:8500"
SERVER = ("agent", "-server", "-bootstrap-expect=1", "-client=0.0.0.0")


def wait_for_leader():
    wait_until(lambda: api("status/leader"), what="a leader")


def test_engine_cannot_write_machine_wide_settings(sandbox):
    directories = ("/proc/sys/fs", "/proc/sys/kernel", "/proc/sys/vm", "/sys/module")
    for directory in directories:
        options = run(*sandbox.enter, "findmnt", "-no", "VFS-OPTIONS", "--target", directory)
        assert options.startswith("ro,")


def test_example_cluster_keeps_its_data_through_down_and_up(docker):
    text = (ROOT / "examples/containers/cluster.yaml").read_text()
    docker.compose(text, "up", "--wait")
    assert docker.compose(text, "exec", "-T", "s1", "svcmesh", "members").count("alive") == 3
    wait_until(lambda: api("kv/count", put=7), what="the write")
    docker.compose(text, "down")
    docker.compose(text, "up", "--wait")
    wait_until(lambda: api("kv/count?raw&consistent") == 7, what="the key")
    wait_until(lambda: len(resolve("consul")) == 3, what="the servers in DNS")


def test_commands_written_for_consuls_image_work(docker):
    docker.run("agent", PUBLISH, "svcmesh")
    wait_for_leader()
    script = """
        set -eo pipefail
        url=http://localhost:8500/v1/status/leader
        wget --no-verbose --tries=1 --spider $url
        [[ $(curl -fs $url | jq -r .) == *:8300 ]]
        nc -z localhost 8500
        ip -o -4 addr list eth0
        ping -c 1 127.0.0.1
        ps | grep consul
        [[ $(netstat -ltn) == *:8500* ]]
        /bin/consul members
        type ash nslookup openssl setcap
        su-exec consul id -un
    """
    assert docker("exec", "agent", "sh", "-c", script).endswith("\nconsul")


def test_unprivileged_agent_serves_port_53_on_the_host_network(docker):
    options = ("--network=host", "--read-only", "--env=CONSUL_ALLOW_PRIVILEGED_PORTS=")
    docker.run("agent", *options, "svcmesh", *SERVER, f"-bind={HOST_IP}", "-dns-port=53")
    wait_for_leader()
    wait_until(lambda: resolve("consul", port=53) == {HOST_IP}, what="an answer")
    status = docker("exec", "agent", "cat", "/proc/1/status")
    assert "Uid:\t100\t" in status
    assert "CapPrm:\t0000000000000400" in status


def test_chosen_user_gets_a_private_configuration_and_roots_choice_of_data_dir(docker, volume):
    (volume / "agent.hcl").write_text('data_dir = "/var/lib/consul"')
    options = (f"--volume={volume}:/consul/config", "-eCONSUL_UID=1234", "-eCONSUL_GID=567")
    docker.run("agent", PUBLISH, *options, "svcmesh", *SERVER)
    wait_for_leader()
    assert docker("exec", "agent", "stat", "-c%u:%g", "/var/lib/consul/node-id") == "1234:567"


def test_agents_user_cannot_name_the_directory_that_it_gets(docker, volume):
    (volume / "private").mkdir()
    (volume / "agent.hcl").write_text('data_dir = "/consul/config/private"')
    os.chown(volume / "agent.hcl", 100, 1000)
    output = docker("run", f"--volume={volume}:/consul/config", "svcmesh", *SERVER, check=False)
    assert "set CONSUL_DATA_DIR" in output
    assert (volume / "private").stat().st_uid == 0


def test_local_configuration_reaches_an_agent_that_a_shell_starts(docker):
    script = "su-exec consul consul agent -dev -client=0.0.0.0 -config-dir=/consul/config"
    variable = '--env=CONSUL_LOCAL_CONFIG={"datacenter": "west"}'
    docker.run("agent", PUBLISH, variable, "svcmesh", "sh", "-c", script)
    wait_for_leader()
    assert api("catalog/datacenters") == ["west"]


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM])
def test_signal_has_its_usual_effect_while_the_container_starts(docker, number):
    docker.run("agent", PUBLISH, "svcmesh")
    pid = int(docker("inspect", "--format={{.State.Pid}}", "agent"))
    # No program can handle a signal before its first instruction.
    program = Path(f"/proc/{pid}/exe")
    wait_until(lambda: program.readlink().name == "python3", what="Python", every_s=0.001)
    os.kill(pid, number)
    if number is signal.SIGHUP:
        wait_for_leader()
    else:
        assert docker("wait", "agent") in ("0", "143")


@pytest.mark.parametrize(
    ("command", "settings"),
    [((), {}), (SERVER, {}), (SERVER, {"address": HOST_IP}), (SERVER, {"internal": True})],
)
def test_agent_in_a_container_registers_a_working_address_or_says_why_not(
    docker, command, settings
):
    docker.run("web", "--publish=8080:80", "--label=SERVICE_ID=web", "web")
    config = json.dumps({"docker": {"socket": "/engine.sock", **settings}})
    access = (
        f"--volume={docker.socket}:/engine.sock",
        f"--group-add={docker.socket.stat().st_gid}",
    )
    docker.run("agent", PUBLISH, *access, f"-eCONSUL_LOCAL_CONFIG={config}", "svcmesh", *command)
    if settings:
        url = "http://{Address}:{Port}/"
        wait_until(lambda: fetch(url.format(**api("agent/service/web"))) == b"ok", what="web")
    else:
        wait_until(
            lambda: "set docker.address" in docker("logs", "agent"), what="the warning", every_s=0.5
        )
        wait_until(lambda: api("agent/services") == {}, what="no service")
