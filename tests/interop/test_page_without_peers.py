"""The web UI and `why` work on an agent that reaches no peer."""

import subprocess
import sys

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, running, wait_until

pytestmark = pytest.mark.interop

SERVER, ADDRESS = "127.0.97.11", "127.0.97.12"
UI = f"http://{ADDRESS}:8500/ui/dc1"
NOTE = "cannot reach any other agent. Other hosts and their services may be missing"
FAST_GOSSIP = '-hcl=gossip_lan { probe_interval = "300ms" probe_timeout = "150ms" }'


def run(*words):
    command = [sys.executable, "-m", "svcmesh_cli", words[0], f"-http-addr={ADDRESS}:8500"]
    done = subprocess.run([*command, *words[1:]], capture_output=True, text=True)
    return done.stdout + done.stderr


def test_agent_shows_what_it_knows_and_says_why_the_rest_is_missing(tmp_path):
    server = Svcmesh("s1", SERVER, tmp_path, "-server", "-bootstrap", FAST_GOSSIP)
    agent = Svcmesh("c1", ADDRESS, tmp_path, "-ui", f"-retry-join={SERVER}", FAST_GOSSIP)
    with running(server, agent), Browser(tmp_path) as browser:
        agent.wait_until_synced()
        server.register(ID="shop-1", Name="shop", Port=80)
        agent.register(ID="exporter-1", Name="exporter", Port=9100)
        wait_until(lambda: agent.http("/v1/catalog/service/shop"), what="the other host's service")
        agent.wait_until_persisted("s1")

        server.kill()
        wait_until(lambda: "is alone" in run("doctor"), what=agent.output)
        page = browser.open(f"{UI}/manual")
        page.may_fail.append("/v1/")
        page.go(f"{UI}/services/shop")
        page.wait_for("shop-1", NOTE)
        assert "shop-1" in run("why", "shop.service.consul")

        page.may_fail.append("/ui/assets/")  # Scripts for other views may still be loading.
        agent.kill()
        agent.begin()
        wait_until(lambda: agent.http("/v1/catalog/service/exporter"), what=agent.output)
        page.go(f"{UI}/services")
        assert "shop" not in page.wait_for("exporter", NOTE)
        page.go(f"{UI}/services/exporter")
        page.wait_for("exporter-1", NOTE)
        page.go(f"{UI}/nodes")
        page.wait_for("c1", "catalog may be incomplete", "cannot reach any other agent")
        page.go(f"{UI}/now")
        page.wait_for("cannot reach any other agent since it restarted", "svcmesh force-leave")
        assert "exporter-1" in run("why", "exporter.service.consul")
        assert "svcmesh force-leave" in run("doctor")
        assert page.errors == []
