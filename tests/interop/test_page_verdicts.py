"""Tests that the web UI shows the agent's verdicts, derives none, and cuts off none of them."""

import json

import pytest

from tests.interop.processes import wait_until
from tests.interop.web_ui import agent, browser, open_tab, proxy, refresh, secondary, visit

__all__ = ["agent", "browser", "open_tab", "proxy", "secondary"]

pytestmark = pytest.mark.interop

WIDTHS = 1280, 1024, 375
GREEN = """[...document.querySelectorAll("main *")].filter((one) => {
    const { color, backgroundColor } = getComputedStyle(one);
    return one.checkVisibility() && [color, backgroundColor].some((text) => {
        const [red, green, blue] = text.match(/[\\d.]+/g).map(Number);
        return green > red + 30 && green > blue + 20;
    });
}).length"""


@pytest.fixture
def register(agent):
    """Return a function that registers an instance on an external node, until the test ends."""
    nodes = set()

    def register(node, service, status, output=""):
        nodes.add(node)
        check = {"Name": "Queue depth", "ServiceID": service, "Status": status, "Output": output}
        instance = {"Service": service, "Port": 80}
        agent.put("catalog/register", Node=node, Address="192.0.2.7", Service=instance, Check=check)

    yield register
    for node in nodes:
        agent.put("catalog/deregister", Node=node)


def is_uncovered(page, text, selector):
    """Return whether the last letter of `text` is what a user sees at its position."""
    return page.run(
        f"""(() => {{
            const text = {json.dumps(text)};
            const root = document.querySelector({json.dumps(selector)});
            const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
            while (!walker.nextNode().data.includes(text));
            const node = walker.currentNode;
            const range = new Range();
            range.setStart(node, node.data.indexOf(text) + text.length - 1);
            range.setEnd(node, range.startOffset + 1);
            const {{ x, y, width, height }} = range.getBoundingClientRect();
            return document.elementFromPoint(x + width / 2, y + height / 2) === node.parentNode;
        }})()"""
    )


def test_removed_service_is_no_longer_listed_instead_of_resolved(agent, open_tab, register):
    register("h1", "db", "critical")
    register("h2", "mail", "critical")
    page = open_tab("", "db", "mail")
    agent.put("catalog/deregister", Node="h1")
    text = page.wait_for("db: no longer listed (was: its only instance", selector=".problems")
    assert "✓" not in text


def test_severity_filter_applies_only_while_it_has_a_button(open_tab, register):
    register("h1", "web", "critical")
    register("h2", "web", "passing")
    register("h3", "db", "critical")
    page = open_tab("?severity=outage", "db")
    assert "web" not in page.text(".problems")
    assert "Outage" in page.text("[aria-pressed=true]")
    register("h3", "db", "passing")
    page.wait_for("web: 1 of 2 instances is down", selector=".problems")
    assert page.text("[aria-pressed=true]") == "All 1"


def test_host_has_the_same_state_in_the_list_and_on_its_page(open_tab, register):
    register("h1", "web", "critical", "refused")
    page = open_tab("dc1/nodes?filter=h1", "with a failing check")
    listed = page.wait_for("Unhealthy", selector=".rows .state")
    visit(page, "dc1/nodes/h1", "with a failing check: web: refused")
    assert page.text(".heading .state").split() == listed.split()


def test_old_data_has_nothing_green(open_tab, proxy, register):
    register("h1", "web", "passing")
    page = open_tab("", "All is well", "healthy", via=proxy)
    assert page.run(GREEN) > 0
    proxy.error_page, proxy.error_prefix = "<html></html>", "/v1/agent/overview"
    refresh(page)
    assert "healthy" not in page.wait_for("Showing the last known data")
    assert page.run(GREEN) == 0


@pytest.mark.parametrize("width", WIDTHS)
def test_long_output_does_not_cut_off_the_name_of_its_check(open_tab, register, width):
    register("h1", "web", "critical", "the queue is far too long " * 15)
    page = open_tab("", "Queue depth")
    page.resize(width)
    for path, selector in (
        ("dc1/now", ".problems"),
        ("dc1/services/web", ".rows"),
        ("dc1/nodes/h1", ".rows"),
    ):
        visit(page, path, "Queue depth")
        page.run(f"document.querySelector('{selector}').scrollIntoView({{ block: 'center' }})")
        assert is_uncovered(page, "Queue depth", selector), path


@pytest.mark.parametrize("width", WIDTHS)
def test_name_of_a_check_does_not_cut_off_its_output_on_the_nodes_page(open_tab, register, width):
    register("h1", "web", "critical", "the queue is far too long, with 9000 jobs")
    page = open_tab("dc1/nodes/h1", "Queue depth")
    page.resize(width)
    assert is_uncovered(page, "9000 jobs", ".rows")


# The test below adds a second datacenter.


@pytest.mark.parametrize("width", [*WIDTHS, 768, 700, 320])
def test_header_shows_every_page(secondary, open_tab, width):
    page = open_tab("")
    page.resize(width)
    wait_until(lambda: page.text("header summary") and page.text(".who"), what=page.text)
    labels = [*page.text("header nav").split(), "Log out"]
    assert "Access" in labels
    assert [label for label in labels if not is_uncovered(page, label, "header")] == []
    # Otherwise the header would cover the target of a link.
    reserved = page.run("parseInt(getComputedStyle(document.documentElement).scrollPaddingTop)")
    assert page.run("document.querySelector('#top').offsetHeight") <= reserved
