"""In each state of a host and an instance, the map, the lists, the pages, `why` and `dig` agree."""

import json
import subprocess
from typing import NamedTuple

import pytest

from tests.interop.processes import (
    PATIENCE_S,
    Svcmesh,
    killed_on_exit,
    require_program,
    wait_until,
)
from tests.interop.web_ui import ROOT, browser, visit

__all__ = ["browser"]

pytestmark = pytest.mark.interop

DENY = {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}}


class Expected(NamedTuple):
    """What the UI calls the host, the service and its instance, and whether DNS returns it."""

    tile: str
    host: str
    service: str
    instance: str
    is_in_dns: bool
    reason: str = ""


class Agent(Svcmesh):
    def __init__(self, name, number, folder, **settings):
        file = folder / f"{name}.json"
        file.write_text(json.dumps(settings))
        super().__init__(name, f"127.0.89.{number}", folder, "-ui", f"-config-file={file}")

    def get(self, path):
        return self.http(f"/v1/{path}", token=ROOT)

    def put(self, path, **body):
        return self.http(f"/v1/{path}", method="PUT", body=body, token=ROOT)

    def resolves(self, service):
        dig = require_program("dig"), f"@{self.address}", "-p8600", "+short"
        found = subprocess.check_output([*dig, f"{service}.service.consul"], timeout=PATIENCE_S)
        return bool(found.strip())


def report(check, *verbs):
    return lambda host: [host.put(f"agent/check/{verb}/{check}?note={verb}ing") for verb in verbs]


def maintain_instance(host):
    host.put("agent/service/maintenance/web?enable=true&reason=deploy")


def maintain_host(host):
    host.put("agent/maintenance?enable=true&reason=kernel")


def kill(host):
    host.process.kill()


FLAP = "fail", "pass", "fail", "pass"
HEALTHY = "healthy", "Healthy"
FAILING, WARNING = ("with a failing check", "Unhealthy"), ("with a warning", "Warning")
# For a while after a lookup, a service in maintenance is "Withdrawn" instead of "Maintenance".
PLANNED = "in maintenance", "Maintenance", "is in maintenance", "Maintenance", False
STATES = {
    "healthy": ({}, [], Expected(*HEALTHY, "Healthy", "Passing", True)),
    "no DNS token": (
        {"acl": DENY},
        [],
        Expected(*HEALTHY, "Not in DNS", "Passing", False, "ACL token for DNS"),
    ),
    "warning": (
        {},
        [report("web", "warn")],
        Expected(*WARNING, "Warning", "Warning", True, "warning"),
    ),
    "only_passing": (
        {"dns_config": {"only_passing": True}},
        [report("web", "warn")],
        Expected(*WARNING, "Outage", "Warning", False, "only_passing"),
    ),
    "critical": (
        {},
        [report("web", "fail")],
        Expected(*FAILING, "Outage", "Critical", False, "failing"),
    ),
    "critical host": (
        {},
        [report("disk", "fail")],
        Expected(*FAILING, "Outage", "Critical", False, "disk"),
    ),
    "flapping": (
        {},
        [report("web", *FLAP)],
        Expected(*HEALTHY, "Flapping", "Flapping", True, "is flapping"),
    ),
    "flapping host": (
        {},
        [report("disk", *FLAP)],
        Expected("flapping", "Flapping", "Flapping", "Flapping", True, "its host is flapping"),
    ),
    "maintenance": (
        {},
        [maintain_instance],
        Expected(*HEALTHY, *PLANNED[2:], "it is in maintenance: deploy"),
    ),
    "host maintenance": (
        {},
        [maintain_host],
        Expected(*PLANNED, "its host is in maintenance: kernel"),
    ),
    "both": ({}, [maintain_instance, maintain_host], Expected(*PLANNED, "deploy; its host is in")),
    "failed": (
        {},
        [kill],
        Expected("failed", "Failed", "Outage", "Failed", False, "its host has failed"),
    ),
    "failed in maintenance": (
        {},
        [maintain_host, kill],
        Expected(*PLANNED, "kernel; its host has failed"),
    ),
}


@pytest.mark.parametrize(("settings", "steps", "expected"), STATES.values(), ids=STATES)
def test_all_views_agree(browser, tmp_path, settings, steps, expected):
    server = Agent("s1", 1, tmp_path, server=True, bootstrap=True, **settings)
    host = Agent("h1", 2, tmp_path, retry_join=[server.address], retry_interval="1s", **settings)
    with killed_on_exit(server, host):
        wait_until(
            lambda: host.get("status/leader") and host.get("catalog/nodes"), what=host.output
        )
        check = {"TTL": "1h", "Status": "passing"}
        host.put("agent/service/register", Name="web", Port=80, Check={"CheckID": "web", **check})
        host.put("agent/check/register", Name="disk", **check)
        for step in steps:
            step(host)
        wait_until(lambda: server.resolves("web") is expected.is_in_dns, what="the DNS answer")
        (why,) = server.get("agent/why/service/web")["Instances"]
        assert why["Answered"] is expected.is_in_dns
        page = browser.open(f"http://{server.address}:8500/ui/", f"sessionStorage.token = '{ROOT}'")
        try:
            check_pages(page, expected)
        finally:
            page.close()
        assert page.errors == []


def check_pages(page, expected):
    def row(name):
        return f'.rows a[href$="/{name}"]'

    page.wait_for(expected.tile, selector=".legend")
    tile = "document.querySelector('.members a[href$=h1]').ariaLabel"
    wait_until(lambda: expected.tile in page.run(tile), what=lambda: page.run(tile))
    visit(page, "dc1/services/web/instances/h1/web")
    in_dns = "Included in DNS" if expected.is_in_dns else "Excluded from DNS"
    heading = page.wait_for(expected.instance, in_dns, expected.reason, selector=".heading")
    assert ("maintenance" in page.text(".actions")) is ("has failed" not in heading)
    visit(page, "dc1/services/web")
    heading = page.wait_for(expected.service, selector=".heading")
    assert ("in use" in heading) is (expected.service == "Healthy")
    assert ("(no" in page.text("dl")) is not expected.is_in_dns
    # A passing instance has only a symbol in these two lists.
    state = f"main .rows .state.{expected.instance.lower()}"
    assert page.text(state)
    visit(page, "dc1/nodes/h1")
    page.wait_for(expected.host, selector=".heading")
    assert page.text(state)
    visit(page, "dc1/nodes")
    page.wait_for(expected.host, selector=row("h1"))
    visit(page, "dc1/services")
    page.wait_for(expected.service, selector=row("web"))
