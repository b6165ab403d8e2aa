"""Tests in Chromium what the web UI and `doctor` say when a zone of stand-in hosts fails."""

import re
import subprocess
import sys

import pytest

from bench.ui.fleet import ZONES, check_of, running_fleet, service_of
from tests.interop.browser import Browser
from tests.interop.processes import wait_until

pytestmark = pytest.mark.interop

HEADLINE = r"Zone eu-west-1b is down: 10 of 10 hosts, since \d\d:\d\d:\d\d"


def test_failed_zone_is_named_first_and_pushes_nothing_out(tmp_path):
    with running_fleet(tmp_path, 30) as fleet, Browser(tmp_path) as browser:
        address, publish, host = (
            f"{fleet.agent.address}:8500",
            fleet.stand_ins.publish,
            fleet.hosts[1],
        )
        page = browser.open(f"http://{address}/ui/")
        page.resize(1280)
        publish(host, check_of(host, "critical", "500"))
        page.wait_for("checkout: 1 of 4 instances is down", "check “HTTP”: 500", "10 hosts")
        fleet.fail_zone(ZONES[1])
        page.wait_for("10 nodes failed", "checkout-2 check “HTTP” passing → critical", "10 of 10")
        wait_until(lambda: re.fullmatch(HEADLINE, page.text("h1")), what=page.text)
        doctor = [sys.executable, "-m", "svcmesh", "doctor", f"-http-addr={address}"]
        assert re.match(HEADLINE, subprocess.run(doctor, capture_output=True, text=True).stdout)

        publish(host, check_of(host, "passing"))
        page.wait_for("checkout: no longer listed")
        assert "no longer listed" in page.text(".problems > li:last-child h2")

        page.go(f"http://{address}/ui/dc1/services/{service_of(host)}")
        page.wait_for("last hour")
        caption = page.read("document.querySelector('figcaption').textContent")
        assert re.match(r"Instances were down for \d+ s of", caption)
        page.click("Nodes")
        page.wait_for("Role\nZone\nVersion", "Healthy")
        assert page.errors == []
