"""Text of a known length is neither cut off nor wrapped, on narrow screens and with large text."""

import pytest

from tests.interop.web_ui import agent, browser, open_tab, proxy, visit

__all__ = ["agent", "browser", "open_tab", "proxy"]

pytestmark = pytest.mark.interop

CUT_OFF = """[...document.querySelectorAll(".node-list .wide, .rows .word")]
    .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.innerText)"""
WRAPPED_TIMES = """[...document.querySelectorAll(".changes li > time")].filter((one) => {
    const range = new Range();
    range.selectNodeContents(one);
    return range.getClientRects().length > 1;
}).length"""
LEADING_COMMAS = """(() => {
    const walker = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
    const found = [];
    while (walker.nextNode()) {
        const { data, previousSibling: before } = walker.currentNode;
        const isBox = before?.tagName && getComputedStyle(before).display !== "inline";
        if (data.startsWith(",") && isBox) found.push(before.innerText);
    }
    return found;
})()"""
WIDTH_WITH_A_LATE_TICK = """(() => {
    const tick = document.querySelector(".axis .track > :first-child");
    tick.textContent = "20:08:00";
    tick.style.setProperty("--at", "88%");
    return document.documentElement.scrollWidth;
})()"""


@pytest.fixture(scope="module", autouse=True)
def _incident(agent):
    for name in "billing-eu", "search-eu", "mail-eu":
        check = {"Name": "Disk", "Status": "critical", "Output": "full"}
        node = {"Node": "storage-7", "Address": "192.168.100.200"}
        agent.put("catalog/register", **node, Service={"Service": name}, Check=check)


@pytest.mark.parametrize("font_px", [16, 32])
@pytest.mark.parametrize("width", [390, 768, 1280])
def test_pages_fit(open_tab, width, font_px):
    page = open_tab("", "storage-7")
    page.resize(width)
    page.call("Page.setFontSizes", fontSizes={"standard": font_px})
    for path in "now", "now/changes", "nodes", "services":
        visit(page, f"dc1/{path}", "storage-7")
        assert page.run(CUT_OFF) == page.run(LEADING_COMMAS) == [], path
        assert page.run(WRAPPED_TIMES) == 0, path
        assert page.run("document.documentElement.scrollWidth") <= width, path


def test_time_on_the_axis_fits_wherever_the_clock_puts_it(open_tab):
    page = open_tab("", "storage-7")
    page.resize(390)
    page.call("Page.setFontSizes", fontSizes={"standard": 32})
    page.wait_for(":", selector=".axis .track")
    assert page.run(WIDTH_WITH_A_LATE_TICK) <= 390


def test_long_name_of_a_token_shrinks_before_the_header_wraps(agent, open_tab):
    policies = [{"Name": "global-management"}]
    token = agent.put(
        "acl/token", Description="the team's token for deployments " * 3, Policies=policies
    )
    page = open_tab("", token=token["SecretID"])
    page.resize(1280)
    page.wait_for("the team", "Log out", selector="header")
    assert page.run("document.querySelector('#top').offsetHeight") < 60
