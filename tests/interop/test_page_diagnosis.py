"""Tests in Chromium that the web UI's pages agree with each other and with other agents."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.interop.browser import Browser, Page
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until
from tests.svcmesh.net.tls.certificates import make_certificate

pytestmark = pytest.mark.interop

ADDRESS = "127.0.84."
HOSTILE = "<img src=x onerror=alert(1)>"
CHECK = {"TTL": "1h", "Status": "passing"}


class Cluster(NamedTuple):
    """Server n1 and client n2 in dc1, and server `far` in dc2."""

    n1: Svcmesh
    n2: Svcmesh
    far: Svcmesh
    directory: Path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("agents")
    make_certificate(directory, "due", days=(-90, 3))
    certificate, key = directory / "due.pem", directory / "due.key"
    server = ("-server", "-bootstrap-expect=1", "-hcl=connect { enabled = true }")
    n1 = Svcmesh("n1", f"{ADDRESS}1", directory, "-ui", *server)
    n2 = Svcmesh(
        "n2", f"{ADDRESS}2", directory, f"-retry-join={ADDRESS}1", "-retry-interval=1s", "-ui",
        "-node-meta=rack:r7", f'-hcl=cert_file = "{certificate}"', f'-hcl=key_file = "{key}"',
    )  # fmt: skip
    far = Svcmesh(
        "far", f"{ADDRESS}3", directory, *server, "-datacenter=dc2",
        f"-retry-join-wan={ADDRESS}1", "-retry-interval-wan=1s",
    )  # fmt: skip
    with killed_on_exit(n1, n2, far):
        for agent in (n1, n2, far):
            agent.wait_until_up()
        wait_until(lambda: n1.http("/v1/agent/overview")["Ready"], what="n1 is ready")
        wait_until(lambda: n1.http("/v1/status/leader"), what="n1 leads")
        yield Cluster(n1, n2, far, directory)


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture
def page(browser: Browser, cluster: Cluster) -> Iterator[Page]:
    page = browser.open(f"http://{cluster.n1.address}:8500/ui/")
    yield page
    assert page.errors == []
    page.close()


def visit(page: Page, place: str, *texts: str) -> str:
    page.go(f"http://{ADDRESS}1:8500/ui/dc1/{place}")
    return page.wait_for(*texts)


def test_empty_catalog_explains_how_to_register_a_service(page: Page) -> None:
    page.wait_for("svcmesh services register")
    visit(page, "services", "svcmesh services register")


def test_expiring_certificate_of_another_agent_is_on_the_overview_and_its_page(page: Page) -> None:
    page.wait_for("n2", "its certificate expires on")
    visit(page, "nodes/n2", "Warning", "its certificate expires on")


def test_filters_match_addresses_and_metadata(cluster: Cluster, page: Page) -> None:
    cluster.n1.register(Name="orders", Address="10.1.2.3", Port=81, Meta={"version": "2.1.0"})
    visit(page, "services?filter=10.1.2.3:81+version=2.1", "1 of 2 services", "orders")
    visit(page, "nodes?filter=rack=r7", "1 of 2 nodes", "n2")
    visit(page, "nodes?filter=<b>x", 'No nodes match "<b>x".')


def test_url_without_suffix_opens_the_key_or_folder(cluster: Cluster, page: Page) -> None:
    cluster.n1.http("/v1/kv/config/limit", method="PUT", body=250)
    visit(page, "kv/config/limit", "Save")
    assert page.run("document.querySelector('textarea').value") == "250"
    visit(page, "kv/config", "New key", "limit")


def test_intentions_are_listed_as_text(cluster: Cluster, page: Page) -> None:
    body = {"SourceName": "web", "DestinationName": "orders", "Action": "deny"}
    cluster.n1.http("/v1/connect/intentions", method="POST", body={**body, "Description": HOSTILE})
    visit(page, "services/orders", "Intentions and denied calls")
    page.click("Intentions and denied calls")
    page.wait_for("web → orders", "deny", HOSTILE, "Denied calls")


def test_intentions_are_listed_on_an_agent_without_connect_enabled(
    cluster: Cluster, browser: Browser
) -> None:
    body = {"SourceName": "billing", "DestinationName": "ledger", "Action": "deny"}
    cluster.n1.http("/v1/connect/intentions", method="POST", body=body)
    page = browser.open(f"http://{cluster.n2.address}:8500/ui/dc1/intentions")
    page.wait_for("billing → ledger")
    page.go(f"http://{cluster.n2.address}:8500/ui/dc1/services/orders")
    page.wait_for("Intentions and denied calls")
    page.close()


def test_denied_calls_are_listed_with_their_reason(page: Page) -> None:
    page.wait_for("Servers")
    # Real denials need Envoy, so the test provides the response.
    page.run(
        """(() => {
            const original = fetch;
            const Refused = [{ Why: "", Count: 208, Last: new Date(), From: "10.0.0.7", By: "n2" }];
            const seen = [{ Source: "cart", Destination: "orders", Refused }];
            window.fetch = async (url, options) =>
                url.includes("/seen") ? Response.json(seen) : original(url, options);
        })()"""
    )
    page.click("Intentions")
    page.wait_for("cart → orders", "208 connections by n2", "no intention allows it")


def test_flapping_instance_is_flapping_on_every_page(cluster: Cluster, page: Page) -> None:
    cluster.n1.register(Name="mail", Port=25, Check=CHECK)
    for status in ("fail", "pass") * 3:
        cluster.n1.http(f"/v1/agent/check/{status}/service:mail", method="PUT")
    for place in ("services", "services/mail", "services/mail/instances/n1/mail", "nodes/n1"):
        visit(page, place, "Flapping", "mail")
    cluster.n1.http("/v1/agent/check/fail/service:mail", method="PUT")
    for place, state in (
        ("services", "Outage"),
        ("services/mail", "changed 7 times, last to critical"),
        ("services/mail/instances/n1/mail", "Critical"),
        ("nodes/n1", "Critical"),
    ):
        visit(page, place, state, "mail")
        wait_until(lambda: "Flapping" not in page.text(), what=page.text)


def test_lost_data_directory_of_another_agent_is_reported(cluster: Cluster, page: Page) -> None:
    (cluster.directory / "n2").rename(cluster.directory / "n2-lost")
    page.wait_for("n2 cannot write its data_dir")


def test_datacenters_tell_maintenance_from_a_failure(cluster: Cluster, page: Page) -> None:
    for agent in cluster.n1, cluster.far:
        for name in "batch-idle", "batch-down":
            agent.register(Name=name, Port=82, Check=CHECK)
            agent.http(f"/v1/agent/check/fail/service:{name}", method="PUT")
        agent.http("/v1/agent/service/maintenance/batch-idle?enable=true", method="PUT")
    visit(page, "datacenters?filter=batch", "batch-idle", "batch-down")
    severities = "[...document.querySelectorAll('td strong')].map((one) => one.className)"
    expected = ["outage", "outage", "maintenance", "maintenance"]
    wait_until(lambda: page.run(severities) == expected, what=page.text)


def test_datacenters_show_versions_and_what_is_unknown(cluster: Cluster, page: Page) -> None:
    cluster.far.register(Name="orders", Port=81, Meta={"version": "2.2.0"})
    visit(page, "datacenters", "1 of 1 2.1.0", "1 of 1 2.2.0", "none")
    page.may_fail.append("dc=dc2")  # Until the datacenter is known to be unreachable.
    with killed_on_exit(cluster.far):
        pass
    text = visit(page, "datacenters?all=yes", "unreachable", "last known: 1 of 1", "unknown")
    assert "none" not in text
