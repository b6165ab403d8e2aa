"""Tests in Chromium the web UI's picture of a routing policy."""

from collections.abc import Iterator

import pytest

from tests.interop.browser import Browser, Page
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

ADDRESS = "127.0.97.1"
IN_EFFECT = ".routing [aria-current=step]"


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Svcmesh]:
    directory = tmp_path_factory.mktemp("agent")
    agent = Svcmesh("n1", ADDRESS, directory, "-ui", "-server", "-bootstrap-expect=1")
    with killed_on_exit(agent):
        agent.wait_until_up()
        wait_until(lambda: agent.http("/v1/agent/overview")["Ready"], what="n1 is ready")
        yield agent


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory, agent: Svcmesh) -> Iterator[Page]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        page = browser.open(f"http://{ADDRESS}:8500/ui/")
        yield page
        assert page.errors == []


def register(agent: Svcmesh, id_: str, status: str, *tags: str) -> None:
    check = {"TTL": "1h", "Status": status}
    agent.register(ID=id_, Name=id_.partition("-")[0], Port=80, Tags=tags, Check=check)


def fail(agent: Svcmesh, *ids: str) -> None:
    for id_ in ids:
        agent.http(f"/v1/agent/check/fail/service:{id_}", method="PUT")


def in_effect(page: Page) -> str:
    return " ".join(page.text(IN_EFFECT).split())


def test_picture_follows_the_step_in_effect(agent: Svcmesh, page: Page) -> None:
    register(agent, "web-1", "passing", "canary")
    register(agent, "web-2", "passing")
    register(agent, "web-3", "passing")
    register(agent, "spare-1", "passing")
    policy = {
        "Targets": [{"Name": "canary.web", "Weight": 5}, {"Name": "web", "Weight": 95}],
        "Failover": ["spare"], "NearestN": 1, "FailOpen": True,
    }  # fmt: skip
    agent.http("/v1/routing/web", method="PUT", body=policy)
    page.go(f"http://{ADDRESS}:8500/ui/dc1/services/web")
    page.wait_for("Routing of web.service.", "Normal", "Standby", "No other datacenter is known")
    assert in_effect(page) == "Targets In effect canary.web 5% ✓ 1 healthy web 95% ✓ 2 healthy"

    fail(agent, "web-1")
    page.wait_for("none healthy · set to 5%", "2 healthy · set to 95%", "100%")

    fail(agent, "web-2", "web-3")
    page.wait_for("too few healthy instances", "Skipped")
    assert in_effect(page) == "Failover In effect spare 100% ✓ 1 healthy"

    fail(agent, "spare-1")
    page.wait_for("2 failing instances")
    assert in_effect(page).startswith("Fail open In effect canary.web 5% ✕ 1 failing instance")


def test_policies_of_tags_are_shown_and_fit_a_phone(agent: Svcmesh, page: Page) -> None:
    register(agent, "db-1", "passing", "primary")
    agent.http("/v1/routing/replica.db", method="PUT", body={"Failover": ["primary.db"]})
    agent.http("/v1/routing/old.db", method="PUT", body={"Targets": [{"Name": "x" * 63}]})
    page.resize(390)
    page.go(f"http://{ADDRESS}:8500/ui/dc1/services/db")
    text = page.wait_for("Routing of replica.db.service.", "primary.db", "No answer")
    assert "Routing of web" not in text
    assert page.run("document.documentElement.scrollWidth") == 390


def test_inherited_policy_is_marked(agent: Svcmesh, page: Page) -> None:
    register(agent, "shop-1", "passing")
    agent.http("/v1/routing/*", method="PUT", body={"NearestN": 1})
    page.go(f"http://{ADDRESS}:8500/ui/dc1/services/shop")
    page.wait_for("Routing of shop.service.", "Inherited from the default policy")
    page.go(f"http://{ADDRESS}:8500/ui/dc1/services")
    assert "inherited" not in page.wait_for("shop", "canary.web 5%")


def test_move_is_shown_for_a_service_and_among_the_problems(agent: Svcmesh, page: Page) -> None:
    register(agent, "shop-1", "passing")
    page.go(f"http://{ADDRESS}:8500/ui/dc1/services/shop")
    for local_weight, title in (1, "Moved."), (0, "Not moved."):
        targets = [{"Name": "*", "Weight": local_weight}, {"Name": "*.service.dc2"}]
        agent.http("/v1/routing/*", method="PUT", body={"Targets": targets})
        page.wait_for(title, "shop.service.dc2")
    page.go(f"http://{ADDRESS}:8500/ui/dc1/now")
    page.wait_for("The default routing policy", "moves 100% of the healthy services' traffic")
    agent.http("/v1/routing/*", method="DELETE")
