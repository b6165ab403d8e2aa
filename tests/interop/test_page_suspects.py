"""Tests in Chromium that the web UI shows an instance that is omitted on suspicion."""

import signal

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

LONG_SUSPICIONS = "-hcl=gossip_lan { suspicion_mult = 600 }"
REASON = "its node is suspected to have failed"


def test_service_and_instance_pages_name_the_suspicion(tmp_path):
    join = "-retry-join=127.0.198.1", "-retry-interval=1s"
    flags = ("-ui", "-server", "-bootstrap-expect=1"), join, join
    server, _, hung = agents = [
        Svcmesh(f"n{number}", f"127.0.198.{number}", tmp_path, LONG_SUSPICIONS, *more)
        for number, more in enumerate(flags, 1)
    ]

    def routed_count():
        return len(server.http("/v1/health/service/web?routed") or ())

    with killed_on_exit(*agents), Browser(tmp_path) as browser:
        for agent in agents:
            agent.wait_until_up()
            agent.register(Name="web", Port=80)
        wait_until(lambda: routed_count() == 3, what="all instances are listed")
        hung.process.send_signal(signal.SIGSTOP)
        wait_until(lambda: routed_count() == 2, what="n3 is omitted")

        url = f"http://{server.address}:8500/ui/dc1/services/web"
        page = browser.open(url)
        assert "2 of 3 instances in use" in page.wait_for(f"Not in DNS: {REASON}")
        page.go(f"{url}/instances/n3/web")
        page.wait_for(f"Excluded from DNS: {REASON}")
