"""The web UI shows names without an answer as outages or withdrawn, and fits a phone."""

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, running, wait_until

pytestmark = pytest.mark.interop

ADDRESS = "127.0.83.41"
UI = f"http://{ADDRESS}:8500/ui/dc1"


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("agent")
    with running(Svcmesh("n1", ADDRESS, folder, "-ui", "-server", "-bootstrap-expect=1")) as agent:
        wait_until(lambda: agent.http("/v1/status/leader"), what="a leader")
        for instance in "web-1", "web-2":
            agent.register(ID=instance, Name=instance[:-2], Port=80, Tags=["v1"])
        agent.register(ID="stock-1", Name="stock", Port=80, Check={"TTL": "1h"})
        agent.register(ID="old-1", Name="old", Port=80)
        for instance in "stock-1", "old-1":
            agent.http(f"/v1/agent/service/deregister/{instance}", method="PUT")
        policy = {"Targets": [{"Name": "canary.web", "Weight": 1}], "Failover": ["spare"]}
        agent.http("/v1/routing/web", method="PUT", body=policy)
        yield agent


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture(scope="module")
def page(agent, browser):
    page = browser.open(UI)
    yield page
    assert page.errors == []


@pytest.mark.parametrize(
    ("place", "texts"),
    [
        ("now", ["stock is no longer registered", "web has no answer", "stock (stock-1) on n1"]),
        ("services", ["is no longer registered", "has no answer"]),
        ("services/stock", ["Outage", "stock-1 was deregistered"]),
        ("services", ["Withdrawn", "old-1 was deregistered on request"]),
        ("services/old", ["Withdrawn", "is no longer registered"]),
        ("services/web", ["Outage", "canary.web has no healthy instance"]),
    ],
)
def test_name_without_an_answer_is_an_outage_or_withdrawn(agent, page, place, texts):
    for name in "stock", "web", "old":
        assert agent.http(f"/v1/health/service/{name}?routed") == []
    page.go(f"{UI}/{place}")
    assert "No services are registered yet" not in page.wait_for(*texts)


def box(page, selector, side):
    return page.run(f"document.querySelector('{selector}').getBoundingClientRect().{side}")


@pytest.mark.parametrize(("width", "top_max"), [(1280, 320), (390, 480)])
def test_instances_are_on_the_first_screen_and_headings_take_one_line(page, width, top_max):
    page.resize(width)
    page.go(f"{UI}/services/web")
    page.wait_for("web-1", "Routing of web")
    assert box(page, ".rows", "top") < top_max
    assert box(page, "#top nav", "height") < 50
    page.go(f"{UI}/services")
    page.wait_for("2 of 2 healthy")
    assert box(page, ".columns", "height") < 30


def test_withdrawn_name_is_listed_below_the_healthy_overview(browser, tmp_path):
    address = "127.0.83.42"
    with running(
        Svcmesh("n2", address, tmp_path, "-ui", "-server", "-bootstrap-expect=1")
    ) as alone:
        wait_until(lambda: alone.http("/v1/status/leader"), what="a leader")
        for name in "web", "old":
            alone.register(Name=name, Port=80)
        alone.http("/v1/agent/service/deregister/old", method="PUT")
        assert alone.http("/v1/health/service/old?routed") == []
        page = browser.open(f"http://{address}:8500/ui/dc1")
        text = page.wait_for("is no longer registered")
        page.close()
    assert "All is well" in text
    assert "Single-instance services" in text
