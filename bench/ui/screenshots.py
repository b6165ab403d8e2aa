"""Stage an incident among 150 hosts, and save the screenshots for the manual. Needs root.

python -m bench.ui.screenshots docs/images

The UI uses the system's font. The manual's pictures have Inter (Debian: fonts-inter).
"""

import argparse
import base64
import subprocess
import tempfile
import time
from pathlib import Path

from bench.lib.namespace import enter_namespace
from bench.ui.fleet import (
    SERVICES,
    ZONES,
    Fleet,
    check_of,
    running_fleet,
    service_of,
    start_server,
    zone_of,
)
from svcmesh.catalog.records import NODE_MAINTENANCE, CheckRecord, ServiceRecord
from tests.interop.browser import Browser, Page
from tests.interop.processes import killed_on_exit

HOSTS = 150
DATACENTERS = ("ap-south", "us-east", "us-west")


def stage_incident(fleet: Fleet) -> None:
    """Deploy a broken version of one service, then lose a zone."""
    publish = fleet.stand_ins.publish
    payments = [host for host in fleet.hosts if service_of(host) == "payments"]
    upgraded = CheckRecord(NODE_MAINTENANCE, "Maintenance", "critical", notes="kernel upgrade")
    publish(fleet.hosts[46], upgraded)
    time.sleep(10)
    record = ServiceRecord("payments", "payments", port=8080, meta={"version": "2.4.0"})
    fleet.change(payments, lambda host: publish(host, record))
    time.sleep(4)
    output = 'column "currency" does not exist'
    fleet.change(payments, lambda host: publish(host, check_of(host, "critical", output)))
    time.sleep(10)
    fleet.fail_zone(ZONES[1])
    time.sleep(10)
    silent = next(host for host in fleet.hosts[70:] if zone_of(host) == ZONES[2])
    fleet.stand_ins.suspect(silent, by=fleet.hosts[1])


def stage_routing(fleet: Fleet) -> None:
    """Add routing policies. The one of `payments` fails over, because of the incident."""
    policies = {
        "payments": {"Failover": [f"payments.service.{DATACENTERS[1]}"]},
        "search": {"Prefer": "zone"},
        "api": {"FailOpen": True},
    }
    for name, policy in policies.items():
        fleet.agent.http(f"/v1/routing/{name}", method="PUT", body=policy)


def stage_lookups(fleet: Fleet) -> None:
    """Look up every service but `mail`."""
    names = [f"{name}.service.consul" for name in SERVICES if name != "mail"]
    dig = "dig", f"@{fleet.agent.address}", "-p", "8600"
    subprocess.run([*dig, *names], check=True, capture_output=True)


def save(page: Page, path: Path, height: int) -> None:
    clip = {"x": 0, "y": 0, "width": 1280, "height": height, "scale": 1.5}
    found = page.call("Page.captureScreenshot", format="webp", quality=85, clip=clip)
    path.write_bytes(base64.b64decode(found["data"]))


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("directory", type=Path)
    directory = parser.parse_args().directory
    enter_namespace()
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name,
        running_fleet(Path(name), HOSTS) as fleet,
        Browser(Path(name)) as browser,
    ):
        flags = "-bootstrap", f"-retry-join-wan={fleet.agent.address}"
        remote = [
            start_server(dc, f"127.0.85.{number}", Path(name), "a", f"-datacenter={dc}", *flags)
            for number, dc in enumerate(DATACENTERS, 1)
        ]
        with killed_on_exit(*remote):
            base = f"http://{fleet.agent.address}:8500/ui/"
            page = browser.open(f"{base}dc1/manual")
            page.resize(1280)
            stage_incident(fleet)
            page.go(base)
            page.wait_for("is down", " ms", *DATACENTERS)
            for theme in ("dark", "light"):
                page.prefer(is_dark=theme == "dark")
                save(page, directory / f"page-{theme}.webp", 800)
            page.click("Nodes")
            page.wait_for("Address")
            save(page, directory / "map.webp", 540)
            remote[1].register(Name="payments", Port=8080)
            stage_routing(fleet)
            stage_lookups(fleet)
            page.click("Services")
            page.wait_for("Failover in effect", "1 client")
            save(page, directory / "services.webp", 565)


if __name__ == "__main__":
    main()
