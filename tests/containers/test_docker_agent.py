"""The manual's agent in a container, as another host's agent sees its services."""

import time

import pytest

from tests.containers.sandbox import HOST_IP, SVCMESH, always_in_dns, resolve, run
from tests.interop.manual import block
from tests.interop.processes import wait_until

pytestmark = [pytest.mark.containers, pytest.mark.usefixtures("image")]

AGENT_IP = "10.99.0.5"
RESTART_WAIT_S = 30
"""The value in the manual's command."""
SERVICES = {"plain": (), "checked": ("--health-cmd=true", "--health-interval=5s")}


@pytest.fixture(autouse=True)
def server(sandbox, docker):
    run("ip", "address", "replace", f"{AGENT_IP}/24", "dev", "eth0")
    # The engine's file system has its own /run.
    run(*sandbox.enter, "ln", "-sf", docker.socket, "/var/run/docker.sock")
    flags = ("-dev", "-node=server", f"-bind={HOST_IP}", f"-client={HOST_IP}")
    with sandbox.daemon("server", *SVCMESH, "agent", *flags):
        wait_until(lambda: resolve("consul", HOST_IP), what="a leader")
        yield
    docker.remove_containers()
    docker("volume", "rm", "--force", "agent")


def start_agent(sandbox):
    command = block("docker.md", "--name=agent")
    command = command.replace("10.0.0.5", AGENT_IP).replace("10.0.0.1", HOST_IP)
    run(*sandbox.enter, "sh", "-ec", command)


def start_service(docker, name, *options):
    docker.run(name, "--publish=80", f"-lSERVICE_NAME={name}", *options, "web")
    wait_until(lambda: resolve(name, HOST_IP), what=f"{name} in DNS")


@pytest.mark.usefixtures("live_restore")
def test_containers_stay_in_dns_while_the_agent_and_docker_restart(sandbox, docker):
    start_agent(sandbox)
    for name, options in SERVICES.items():
        start_service(docker, name, *options)
    assert not resolve("svcmesh-8500", HOST_IP), "the agent has registered its own container"
    with always_in_dns(*SERVICES, server=HOST_IP):
        docker("restart", "agent")
        start_service(docker, "first")
        docker.stop()
        docker.start("--live-restore")
        start_service(docker, "second")
        docker("rm", "--force", "first")
        wait_until(lambda: not resolve("first", HOST_IP), what="the removal from DNS")


def test_container_that_stops_after_the_agent_leaves_dns_before_the_restart_wait(sandbox, docker):
    start_agent(sandbox)
    slow_exit = "trap 'sleep 5; exit' TERM; httpd -f -h /www & wait"
    docker.run("slow", "--publish=80", "-lSERVICE_NAME=slow", "web", "sh", "-c", slow_exit)
    wait_until(lambda: resolve("slow", HOST_IP), what="the service")
    stopped_at = time.monotonic()
    docker.stop()
    try:
        wait_until(lambda: not resolve("slow", HOST_IP), what="the removal from DNS")
        assert time.monotonic() - stopped_at < RESTART_WAIT_S
    finally:
        docker.start()
