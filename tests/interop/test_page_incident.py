"""Stages an incident with five independent faults, four of them preceded by a change.

The tests share one cluster and run in order.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.browser import Browser, Page
from tests.interop.processes import PATIENCE_S, Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

ADDRESS = "127.0.87."
HOSTILE = "<img src=x onerror=alert(1)>"
PORTS = {
    "postgres": 5432,
    "orders": 8100,
    "cart": 8111,
    "search": 8120,
    "checkout": 8130,
    "mail": 25,
}
CHANGES = (
    "version 16.4 → 17.2",
    "port 8111 → 8011 and version 2.3.0 → 2.3.1 on app-1; app-2 has port 8111 and is healthy",
    "key config/search/index: products-11 → products-12",
    "intention checkout => payments: allow → deny",
)


class Incident:
    """A server and two application hosts, with TTL checks that the tests control."""

    def __init__(self, directory: Path) -> None:
        def start(name: str, number: int, *flags: str) -> Svcmesh:
            join = "-ui", "-retry-join", f"{ADDRESS}1", "-retry-interval", "1s"
            address, program = f"{ADDRESS}{number}", "tests.interop.patient"
            return Svcmesh(name, address, directory, *join, *flags, program=program)

        self.server = start("srv-1", 1, "-server", "-bootstrap-expect=1")
        self.app1, self.app2 = start("app-1", 2), start("app-2", 3)
        self.agents = self.server, self.app1, self.app2

    def deploy(self, agent: Svcmesh, name: str, version: str, port: int = 0) -> None:
        check = {"TTL": "1h", "Status": "passing"}
        meta = {"version": version, "team": "dba" if name == "postgres" else "shop"}
        agent.register(Name=name, Port=port or PORTS[name], Meta=meta, Check=check)

    def fail(self, agent: Svcmesh, name: str, output: str, status: str = "critical") -> None:
        body = {"Status": status, "Output": output}
        agent.http(f"/v1/agent/check/update/service:{name}", method="PUT", body=body)

    def configure(self, index: str, action: str) -> None:
        self.run("kv", "put", "config/search/index", index)
        path = "/v1/connect/intentions/exact?source=checkout&destination=payments"
        self.server.http(path, method="PUT", body={"Action": action})

    def run(self, *arguments: str) -> str:
        """Run a CLI command against app-2, and return its output."""
        environment = {**os.environ, "CONSUL_HTTP_ADDR": f"{self.app2.address}:8500"}
        command = [sys.executable, "-m", "svcmesh_cli", *arguments]
        return subprocess.run(
            command, capture_output=True, text=True, env=environment, timeout=PATIENCE_S
        ).stdout

    def stage(self) -> None:
        for agent in self.agents:
            agent.wait_until_up()
            wait_until(lambda one=agent: one.http("/v1/agent/overview")["Ready"], what="readiness")
        wait_until(lambda: self.app2.http("/v1/status/leader"), what="a leader")
        for name in PORTS:
            self.deploy(self.app1, name, "16.4" if name == "postgres" else "2.3.0")
        for name in ("cart", "search", "mail"):
            self.deploy(self.app2, name, "2.3.0")
        self.configure("products-11", "allow")
        wait_until(lambda: len(self.app2.http("/v1/catalog/services")) == 7, what="all services")
        # The overview can still list the missing leader of the first seconds.
        wait_until(lambda: not self.app2.http("/v1/agent/overview")["Problems"], what="no problems")

        self.deploy(self.app1, "postgres", "17.2")
        self.deploy(self.app1, "cart", "2.3.1", port=8011)
        self.configure("products-12", "deny")
        self.fail(self.app1, "postgres", "connection refused")
        self.fail(self.app1, "orders", "cannot connect to postgres.service.consul:5432")
        self.fail(self.app1, "cart", "dial tcp 127.0.0.1:8011: connection refused")
        self.fail(self.app1, "search", "no such index: products-12")
        self.fail(self.app1, "checkout", "payment call: connection reset by peer")
        self.fail(self.app1, "mail", "queue is 91% full", "warning")


@pytest.fixture(scope="module")
def incident(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Incident]:
    incident = Incident(tmp_path_factory.mktemp("agents"))
    with killed_on_exit(*incident.agents):
        incident.stage()
        yield incident


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture(scope="module")
def page(incident: Incident, browser: Browser) -> Iterator[Page]:
    page = browser.open(f"http://{incident.app2.address}:8500/ui/")
    yield page
    assert page.errors == []


def test_overview_shows_each_fault_with_its_change_without_a_click(page: Page) -> None:
    page.wait_for("postgres is down, taking down orders", *CHANGES)
    wait_until(lambda: "queue is 91% full" in page.text(".problems"), what=page.text)
    text = page.text(".problems")
    assert text.count("version 16.4 → 17.2") == 1, "an effect does not repeat its cause's change"
    assert not any(word in text for word in ("because", "caused", "due to"))


def test_timeline_has_a_row_per_entry_with_changes_left_of_the_bar(page: Page) -> None:
    rows = page.run(
        """[...document.querySelectorAll(".lane:has(.bar)")].map((lane) =>
            [...lane.querySelectorAll(".diamond")].map((one) => one.getBoundingClientRect().right
                <= lane.querySelector(".bar").getBoundingClientRect().left))"""
    )
    assert len(rows) == page.run("document.querySelectorAll('.problems > li').length") == 5, (
        page.text()
    )
    assert all(row and all(row) for row in rows)


@pytest.mark.parametrize("theme", ["light", "dark"])
@pytest.mark.parametrize("width", [390, 1440])
def test_overview_fits_the_screen(page: Page, width: int, theme: str) -> None:
    page.resize(width)
    page.prefer(is_dark=theme == "dark")
    assert page.run("document.documentElement.scrollWidth") == width


def test_doctor_and_why_print_the_same_changes(incident: Incident) -> None:
    report = incident.run("doctor")
    assert [change for change in CHANGES if change not in report] == []
    assert CHANGES[1] in incident.run("why", "cart")
    assert CHANGES[3] in incident.run("why", "-from=checkout", "payments")


def test_catalog_changes_are_shown_as_text_without_servers(incident: Incident, page: Page) -> None:
    incident.server.kill()
    incident.deploy(incident.app2, "mail", HOSTILE)
    incident.fail(incident.app2, "mail", "exit status 1")
    page.wait_for(f"version 2.3.0 → {HOSTILE} on app-2", "exit status 1", *CHANGES)
    assert page.run("document.querySelectorAll('main img').length") == 0


def test_healthy_overview_confirms_the_last_change(browser: Browser, tmp_path: Path) -> None:
    agent = Svcmesh("n1", f"{ADDRESS}9", tmp_path, "-dev", program="tests.interop.patient")
    with killed_on_exit(agent):
        agent.wait_until_up()
        wait_until(lambda: agent.http("/v1/agent/overview")["Ready"], what="readiness")
        agent.register(Name="web", Port=80)
        tab = browser.open(f"http://{agent.address}:8500/ui/")
        tab.wait_for("All is well", "Nothing has broken since the last catalog change")


def test_timeline_gives_a_cause_the_color_of_its_worst_effect(page):
    script = """(async () => {
        const { timeline } = await import("/ui/assets/timeline.js");
        const entry = (Severity, then = []) => {
            const one = { Name: "n1", Severity, Since: new Date().toISOString() };
            return { one, all: [one], then, changes: [] };
        };
        return [[], [entry("outage")]].map((effects) =>
            JSON.stringify(timeline("dc1", [entry("degraded", effects)], [])).includes("outage"));
    })()"""
    assert page.run(script) == [False, True]


def test_query_without_a_local_instance_is_shown_with_its_failover(incident, browser):
    query = {"Name": "main", "Service": {"Service": "ledger", "Failover": {"NearestN": 1}}}
    incident.app2.http("/v1/query", method="POST", body=query)
    page = browser.open(f"http://{incident.app2.address}:8500/ui/")
    page.wait_for("main.query has no local instance, and uses its failover")
    page.click("main.query")
    page.wait_for("No local instance: asks the nearest datacenter")
