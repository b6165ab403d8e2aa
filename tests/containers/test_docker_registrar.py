"""An agent on the host registers the containers of a real Docker engine."""

import os
import signal

import pytest

from tests.containers.sandbox import HOST_IP, SVCMESH, always_in_dns, api, resolve, run
from tests.interop.processes import fetch, wait_until
from tests.interop.releases import ROOT

pytestmark = pytest.mark.containers

WEB = ("--publish=80", "--label=SERVICE_NAME=web", "--label=SERVICE_ID=web1")


@pytest.fixture(autouse=True)
def agent(sandbox, docker):
    flags = (f"-bind={HOST_IP}", f'-hcl=docker {{ socket = "{docker.socket}" }}')
    with sandbox.daemon("agent", *SVCMESH, "agent", "-dev", "-enable-script-checks", *flags):
        wait_until(lambda: api("status/leader") and resolve("consul"), what="a leader")
        yield


def wait_until_web_answers():
    url = "http://{Address}:{Port}/"
    wait_until(
        lambda: fetch(url.format(**api("agent/service/web1")), timeout_s=2) == b"ok",
        what="a response from the registered address",
    )


def test_example_compose_file_is_registered_and_a_paused_container_leaves_dns(docker):
    text = (ROOT / "examples/containers/compose.yaml").read_text()
    for name in ("nginx:alpine", "redis:alpine"):
        docker("tag", "web", name)
    docker.compose(text, "up", "--detach")
    wait_until(lambda: resolve("v1.web") == resolve("redis") == {HOST_IP}, what="both services")
    docker.compose(text, "pause", "web")
    wait_until(lambda: not resolve("web"), what="the removal from DNS")
    docker.compose(text, "unpause", "web")
    docker.compose(text, "down")
    wait_until(lambda: not api("agent/services"), what="the deregistration")


def test_container_that_stops_with_docker_leaves_dns_and_returns_with_it(docker):
    docker.run("web", *WEB, "--restart=always", "web")
    wait_until_web_answers()
    docker.stop()
    try:
        wait_until(lambda: not resolve("web"), what="the removal from DNS")
    finally:
        docker.start()
    wait_until_web_answers()


@pytest.mark.usefixtures("live_restore")
def test_container_that_survives_docker_stays_in_dns_unless_it_has_restarted(sandbox, docker):
    # While /hold exists, no probe passes, and the failures never add up to "unhealthy".
    probe = ("--health-cmd=test ! -e /hold", "--health-interval=1s", "--health-retries=9999")
    docker.run("plain", "--publish=80", "-lSERVICE_NAME=plain", "web")
    for name in ("healthy", "restarted"):
        labels = (f"-lSERVICE_NAME={name}", f"-lSERVICE_ID={name}")
        docker.run(name, "--publish=80", "--restart=always", *labels, *probe, "web")
    wait_until(lambda: all(map(resolve, ("plain", "healthy", "restarted"))), what="the services")
    for name in ("healthy", "restarted"):
        docker("exec", name, "touch", "/hold")
    pid = int(docker("inspect", "--format={{.State.Pid}}", "restarted"))

    def health(name):
        return docker("inspect", "--format={{.State.Health.Status}}", name)

    def wait_until_agent_is_in_sync(marker):
        """Wait for a new container's service. The agent handles earlier changes before it."""
        docker.run(marker, "--publish=80", f"-lSERVICE_NAME={marker}", "web")
        wait_until(lambda: resolve(marker), what="a new container's service")

    with always_in_dns("plain", "healthy"):
        outage_count = sandbox.log("agent").count("until Docker is back")
        docker.stop()
        wait_until(
            lambda: sandbox.log("agent").count("until Docker is back") > outage_count,
            what="the warning",
        )
        assert "container services are not updated" in run(*SVCMESH, "doctor", check=False)
        os.kill(pid, signal.SIGKILL)

        docker.start("--live-restore")
        wait_until(
            lambda: api("agent/checks").get("container:restarted", {}).get("Output") == "starting",
            what="the restarted container's new status",
        )
        wait_until_agent_is_in_sync("first")
        assert health("healthy") == health("restarted") == "starting"
        assert not resolve("restarted")

        for name in ("healthy", "restarted"):
            docker("exec", name, "rm", "/hold")
        wait_until(lambda: resolve("restarted") and health("healthy") == "healthy", what="probes")
        wait_until_agent_is_in_sync("second")


def test_port_is_followed_when_the_container_joins_another_network(docker):
    for name in ("frontend", "backend"):
        docker("network", "create", name)
    docker.run("web", *WEB, "--network=frontend", "web")
    wait_until_web_answers()
    docker("network", "connect", "backend", "web")
    wait_until_web_answers()


def test_sidecar_is_registered_only_at_a_port_that_it_names(docker):
    docker.run("web", *WEB, "web")
    docker.run("shell", "--network=container:web", "web", "sleep", "inf")
    docker.run("side", "--network=container:web", "-lSERVICE_80_NAME=side", "web", "sleep", "inf")
    wait_until(lambda: resolve("side"), what="the sidecar")
    assert api("agent/services").keys() == {"web1", "host1:side:80"}
    docker("restart", "web")
    wait_until(
        lambda: "has lost the network of web" in run(*SVCMESH, "doctor", check=False),
        what="the problem in doctor",
    )
    assert not resolve("side")


def test_ttl_check_starts_as_labeled_and_accepts_both_ids(docker):
    labels = ("-lSERVICE_CHECK_TTL=1h", "-lSERVICE_CHECK_INITIAL_STATUS=passing")
    docker.run("web", *WEB, *labels, "--health-cmd=true", "--health-interval=1s", "web")
    wait_until(lambda: resolve("web"), what="the service")
    for path, status in ("fail/service:web1", "critical"), ("pass/service:web1:1", "passing"):
        api(f"agent/check/{path}", put={})
        assert api("agent/checks")["service:web1"]["Status"] == status


def test_maintenance_survives_a_restart_of_the_container(docker):
    docker.run("web", *WEB, "web")
    wait_until_web_answers()
    api("agent/service/maintenance/web1?enable=true", put={})
    docker("restart", "web")
    wait_until_web_answers()
    assert "_service_maintenance:web1" in api("agent/checks")
    docker("rm", "--force", "web")
    wait_until(lambda: not api("agent/services"), what="the deregistration")


def test_docker_check_has_both_output_streams(docker):
    labels = ("-lSERVICE_CHECK_CMD=echo out; echo why >&2; exit 1", "-lSERVICE_CHECK_INTERVAL=1s")
    docker.run("web", *WEB, *labels, "web")
    wait_until(lambda: api("health/state/warning"), what="the check's result")
    assert sorted(api("agent/checks")["service:web1"]["Output"].split()) == ["out", "why"]
