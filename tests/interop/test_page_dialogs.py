"""Tests the web UI's confirmations and its search across datacenters."""

import pytest

from tests.interop.processes import wait_until
from tests.interop.web_ui import agent, browser, enter, open_tab, proxy, secondary, visit

__all__ = ["agent", "browser", "open_tab", "proxy", "secondary"]

pytestmark = pytest.mark.interop

LINKS = "[...document.querySelectorAll('dialog a')].map((one) => one.pathname)"


@pytest.fixture(scope="module", autouse=True)
def _contents(agent):
    agent.put("agent/service/register", Name="api", Port=80)


def search(page, text, *expected):
    page.press("/")
    page.wait_for("Press Enter", selector="dialog")
    page.paste(text)
    return page.wait_for(*expected, selector="dialog")


def test_going_back_closes_a_confirmation(open_tab):
    page = open_tab("dc1/services")
    visit(page, "dc1/services/api/instances/s1/api")
    page.click("Deregister")
    page.wait_for("Deregister?", selector="dialog")
    page.run("history.back()")
    page.wait_for("Services", selector="h1")
    assert not page.text("dialog")


def test_suggested_maintenance_command_has_the_reason_and_the_duration(open_tab):
    page = open_tab("dc1/services/api/instances/s1/api")
    page.click("Start maintenance")
    enter(page, "Reason", "Bob's disk")
    enter(page, "Duration", "1d")
    page.run(
        """const headers = { "X-Consul-Default-ACL-Policy": "deny" }, ask = fetch;
        const failure = new Response("no answer", { status: 500, headers });
        window.fetch = async (url, how) => (how.method === "PUT" ? failure : ask(url, how))"""
    )
    page.press("Enter")
    command = "svcmesh maint -enable -service=api -reason='Bob'\\''s disk' -for=24h"
    page.wait_for(f"On that host, run: {command}", selector="dialog")


def test_search_names_the_host_of_an_instance_once(open_tab):
    assert search(open_tab("dc1/kv/"), "api s1", "on s1").count("on s1") == 1


def test_search_says_that_a_datacenter_is_unreachable_and_shows_local_matches(agent, open_tab):
    agent.raw("kv/upstreams/api.service.dc9.consul", b"")
    page = open_tab("dc1/kv/")
    search(page, "api.service.dc9.consul", "dc9 was not searched", "upstreams/")
    assert page.run(LINKS) == ["/ui/dc1/kv/upstreams/api.service.dc9.consul/edit"]


def test_search_for_a_name_in_another_datacenter_leads_there(secondary, open_tab):
    secondary.put("agent/service/register", Name="api", Port=80)
    page = open_tab("dc1/kv/")
    search(page, "api.service.dc2.consul", "in dc2")
    assert page.run(LINKS) == ["/ui/dc2/services/api", "/ui/dc2/services/api/instances/s2/api"]
    page.fill("dialog input", "api.service.dc1.consul")
    local = ["/ui/dc1/services/api", "/ui/dc1/services/api/instances/s1/api"]
    wait_until(lambda: page.run(LINKS) == local, what=lambda: str(page.run(LINKS)))
