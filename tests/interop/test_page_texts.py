"""Links lead to what they name, old data claims nothing, and messages are written for people."""

import pytest

from tests.interop.web_ui import (
    agent,
    browser,
    enter,
    open_tab,
    proxy,
    refresh,
    secondary,
    visit,
)

__all__ = ["agent", "browser", "open_tab", "proxy", "secondary"]

pytestmark = pytest.mark.interop


def test_pattern_is_not_linked_as_a_service(agent, open_tab):
    agent.put("routing/*", NearestN=1)
    query = b"""{"Name": "geo-", "Service": {"Service": "${match(1)}"},
        "Template": {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$"}}"""
    agent.raw("query", query, "POST")
    page = open_tab("")
    for path in "dc1/now", "dc1/now/changes":
        visit(page, path, "Default routing policy", "geo-")
        links = page.run("[...document.querySelectorAll('.changes a')].map((one) => one.href)")
        assert [link for link in links if "%2A" in link or "*" in link or "match" in link] == []
        assert any(link.endswith("/queries?filter=geo-") for link in links)
    agent.raw("routing/*", method="DELETE")


def test_durations_are_rounded_down_and_have_a_second_unit(open_tab):
    seconds = [0.9, 59.9, 60, 89, 659, 5400, 90_000, 900_000]
    script = (
        f"import('/ui/assets/times.js').then(({{ span }}) => {seconds}.map((s) => span(s * 1000)))"
    )
    expected = ["0 s", "59 s", "1 min", "1 min 29 s", "10 min", "1 h 30 min", "1 d 1 h", "10 d"]
    assert open_tab("").run(script) == expected


def test_tile_with_old_data_says_so(open_tab, proxy):
    page = open_tab("", "healthy", via=proxy)
    proxy.error_page = "<html></html>"
    refresh(page)
    page.wait_for("Showing the last known data")
    assert "last known: healthy" in page.run("document.querySelector('.members a').ariaLabel")


def test_problem_that_is_no_longer_listed_keeps_only_its_text(agent, open_tab):
    for name in "db", "mail":
        check = {"Name": "c", "ServiceID": name, "Status": "critical", "Output": f"{name} is full"}
        agent.put(
            "catalog/register",
            Node=name,
            Address="192.0.2.7",
            Service={"Service": name},
            Check=check,
        )
    page = open_tab("", "db is full", "mail is full")
    agent.put("catalog/deregister", Node="db")
    assert "db is full" not in page.wait_for("no longer listed", selector=".problems")
    agent.put("catalog/deregister", Node="mail")


def test_forms_check_their_fields_and_name_them_by_their_titles(open_tab):
    page = open_tab("dc1/queries/create")
    enter(page, "Service", "web")
    enter(page, "Nearest datacenters", "1.5")
    enter(page, "Failover datacenters", "dc1 dc22")
    page.wait_for("Nearest datacenters: expected a whole number", "dc22 is not known")
    assert "TaggedAddresses" not in visit(page, "dc1/nodes/s1", "Start maintenance")
    page.click("Start maintenance")
    enter(page, "Duration", "0s\n")
    page.wait_for("Duration: must be more than 0", selector="dialog")


def test_error_names_the_datacenter_instead_of_the_rpc(open_tab):
    page = open_tab("dc9/services", "The servers of dc9 are unreachable")
    message = "rpc error making call: Remote DC has no server currently reachable"
    error = {"message": message, "dc": "dc2"}
    text = page.run(f"import('/ui/assets/parts.js').then(({{ errorText }}) => errorText({error}))")
    assert text == "The servers of dc2 are unreachable."


def test_datacenter_that_does_not_respond_says_so_in_its_heading(secondary, open_tab):
    page = open_tab("dc1/datacenters", "dc2")
    with secondary.frozen():
        refresh(page)
        page.wait_for("not responding", selector=".cluster")
