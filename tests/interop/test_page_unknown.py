"""Tests that the web UI's pages state nothing that they do not know."""

import json
import re

import pytest

from svcmesh.client.lockkeys import SEMAPHORE_FLAGS
from tests.interop.processes import wait_until
from tests.interop.web_ui import (
    advance_clock,
    agent,
    browser,
    open_tab,
    proxy,
    readable,
    refresh,
    secondary,
    visit,
)
from tests.svcmesh.api.secured import METHOD

__all__ = ["agent", "browser", "open_tab", "proxy", "secondary"]

pytestmark = pytest.mark.interop

GOOD = re.compile("Healthy|Passing|All is well|in use|Included in DNS|checks pass")
PING = {"Name": "ping", "Status": "passing"}


def register(agent, node, service, *, id_=None, status="passing", output=""):
    """Register an external node with an instance, which has the check "Queue depth"."""
    id_ = id_ or service
    check = {"Name": "Queue depth", "ServiceID": id_, "Status": status, "Output": output}
    instance = {"Service": service, "ID": id_, "Port": 80}
    agent.put("catalog/register", Node=node, Address="192.0.2.7", Service=instance, Check=check)


def create_query(agent, name, service):
    body = json.dumps({"Name": name, "Service": {"Service": service}}).encode()
    return json.loads(agent.raw("query", body, "POST"))["ID"]


def create_objects(agent, name):
    """Create one object of each kind. Return their pages, each with the request that deletes it."""
    register(agent, name, name)
    agent.raw(f"kv/{name}/key", name.encode())
    session = agent.put("session/create", Name=name)["ID"]
    agent.raw(f"kv/{name}-lock?acquire={session}", b"")
    agent.put("connect/intentions/exact?source=any&destination=" + name, Action="allow")
    query = create_query(agent, name, name)
    token = agent.put("acl/token", Description=name)["AccessorID"]
    policy, role = (agent.put(f"acl/{kind}", Name=name)["ID"] for kind in ("policy", "role"))
    agent.put("acl/auth-method", **METHOD | {"Name": name})
    rule = agent.put("acl/binding-rule", AuthMethod=name, BindType="role", BindName=name)["ID"]
    return {
        f"kv/{name}/key/edit": f"kv/{name}/key",
        f"sessions/{session}": f"session/destroy/{session}",
        f"queries/{query}": f"query/{query}",
        f"acls/tokens/{token}": f"acl/token/{token}",
        f"acls/policies/{policy}": f"acl/policy/{policy}",
        f"acls/roles/{role}": f"acl/role/{role}",
        f"acls/binding-rules/{rule}": f"acl/binding-rule/{rule}",
        f"acls/auth-methods/{name}": f"acl/auth-method/{name}",
    }


LISTS = "now", "now/changes", "services", "nodes", "kv/", "intentions", "sessions", "queries"
ACL_LISTS = [f"acls/{kind}" for kind in ("tokens", "policies", "roles", "auth-methods")]


def catalog_pages(name):
    return [f"services/{name}", f"nodes/{name}", f"services/{name}/instances/{name}/{name}"]


def test_no_page_keeps_its_data_after_its_token_is_deleted(agent, open_tab):
    pages = [*create_objects(agent, "private"), *catalog_pages("private"), *LISTS, *ACL_LISTS]
    page = open_tab("")
    for path in [*pages, "acls/refused", "datacenters", "queries/create", "acls/roles/create"]:
        token = agent.put("acl/token", Policies=[{"Name": "global-management"}])
        page.run(f"sessionStorage.token = '{token['SecretID']}'")
        visit(page, f"dc1/{path}", *(["private"] if path in pages else []))
        agent.raw(f"acl/token/{token['AccessorID']}", method="DELETE")
        refresh(page)
        page.wait_for("Your token was not found")
        # A name that is part of the URL stays in the heading.
        allowed = 2 if "private" in path else 0
        assert readable(page).count("private") <= allowed, readable(page)
        assert not GOOD.search(page.text("body")), path


def test_no_page_calls_something_absent_that_the_token_cannot_read(agent, open_tab):
    pages = create_objects(agent, "hidden")
    rules = 'node_prefix "" { policy = "read" } session_prefix "" { policy = "write" }'
    page = open_tab("", token=agent.token_with(rules)["SecretID"])
    absent = re.compile(r"\b(None|no(?! agent)|No|not|0(?= ))\b")
    limited = re.compile("your token|visible|Not allowed|ACL|Not available")
    for path in [*pages, *catalog_pages("hidden"), *LISTS, *ACL_LISTS]:
        text = visit(page, f"dc1/{path}")
        assert limited.search(text) or not absent.search(text), text
        assert not re.search(r"None\.|Idle|Waits for|Holds 0|does not exist|All is well", text), (
            text
        )
    visit(page, f"dc1/{next(path for path in pages if path.startswith('sessions'))}")
    page.click("End session")
    assert "no locks" not in page.wait_for("may hold keys", selector="dialog")


def test_each_page_notices_that_its_object_is_removed(agent, open_tab):
    page = open_tab("")
    gone = re.compile("does not exist|ot found|has been deleted|There are no instances")
    for path, target in create_objects(agent, "brief").items():
        assert not gone.search(visit(page, f"dc1/{path}", "brief"))
        agent.raw(target, method="PUT" if "destroy" in target else "DELETE")
        wait_until(lambda: gone.search(page.text()), what=page.text)
    for path in catalog_pages("brief"):
        visit(page, f"dc1/{path}", "192.0.2.7")
        agent.put("catalog/deregister", Node="brief")
        wait_until(lambda: gone.search(page.text()), what=page.text)
        assert not GOOD.search(page.text())
        register(agent, "brief", "brief")
        page.wait_for("192.0.2.7")


def test_node_without_a_check_of_its_own_is_not_called_passing(agent, open_tab):
    agent.put("catalog/register", Node="bare", Address="192.0.2.7")
    page = open_tab("dc1/nodes/bare", "has no agent and no health check")
    agent.put("catalog/register", Node="bare", Address="192.0.2.7", Check=PING)
    page.wait_for("Its checks pass")


def test_old_data_gets_no_verdict(agent, open_tab, proxy):
    register(agent, "old", "old")
    page = open_tab("", via=proxy)
    for path in ["services", *catalog_pages("old")]:
        proxy.error_page = None
        assert GOOD.search(visit(page, f"dc1/{path}", "old") + page.run("document.body.innerHTML"))
        proxy.error_page = "<html></html>"
        refresh(page)
        assert not GOOD.search(page.wait_for("Showing the last known data")), page.text()


@pytest.mark.parametrize(("status", "body"), [(404, "page not found"), (200, "<html></html>")])
def test_response_of_a_proxy_is_not_taken_for_data(agent, open_tab, proxy, status, body):
    agent.raw("kv/present", b"1")
    proxy.error_status, proxy.error_page = status, body
    page = open_tab("dc1/kv/", "A proxy responded with", "Retrying automatically.", via=proxy)
    assert "no keys" not in page.text()
    proxy.error_page = None
    page.wait_for("present")


@pytest.mark.parametrize("status", [403, 503])
def test_pages_work_behind_a_proxy_that_blocks_the_agent_endpoints(agent, open_tab, proxy, status):
    register(agent, "shielded", "shielded")
    proxy.error_prefix, proxy.error_status, proxy.error_page = "/v1/agent/", status, "<html></html>"
    page = open_tab("dc1/nodes/shielded", "192.0.2.7", "Not available", via=proxy)
    assert "A proxy" not in visit(page, "dc1/services/shielded", "shielded.service.consul")


def test_datacenter_is_known_behind_a_proxy_that_blocks_the_agents_settings(open_tab, proxy):
    proxy.error_prefix, proxy.error_status, proxy.error_page = "/v1/agent/self", 405, "no"
    page = open_tab("dc1/nodes", via=proxy)
    assert "A proxy" not in page.wait_for("Diagnose")


def test_stale_key_is_shown_if_a_proxy_replaces_the_error_for_a_missing_leader(agent, open_tab):
    agent.raw("kv/kept", b"1")
    page = open_tab("dc1/kv/kept/edit", "Revision")
    page.run("""const ask = window.fetch;
        window.fetch = async (url, more) => {
            if (!url.includes("/kv/")) return ask(url, more);
            if (!url.includes("stale")) return new Response("<html></html>", { status: 500 });
            const response = await ask(url, more);
            const headers = new Headers(response.headers);
            headers.set("X-Consul-KnownLeader", "false");
            headers.set("X-Svcmesh-Server", "s1");
            return new Response(response.body, { headers });
        }""")
    refresh(page)
    assert "A proxy" not in page.wait_for("Stale data from s1", "Revision")


def test_script_error_is_shown_as_an_error(open_tab):
    page = open_tab("dc1/kv/")
    page.run("""const ask = window.fetch;
        const empty = () => new Response("{}", { headers: { "Content-Type": "application/json" } });
        window.fetch = async (url, more) => (url.includes("/kv/") ? empty() : ask(url, more))""")
    refresh(page)
    page.wait_for("This page has failed", "TypeError")
    assert "Status unknown" in page.text("header")
    assert len(page.errors) == 1
    page.errors.clear()


def test_semaphore_has_holders_and_waiters(agent, open_tab):
    holder, waiter = (agent.put("session/create", Name=name)["ID"] for name in ("one", "two"))
    for session in (holder, waiter):
        agent.raw(f"kv/sem/{session}?acquire={session}&flags={SEMAPHORE_FLAGS}", b"")
    agent.raw("kv/sem/.lock", json.dumps({"Limit": 1, "Holders": {holder: True}}).encode())
    page = open_tab("dc1/sessions?filter=sem/", f"Holds\nsem/{holder}", "Waits for\nsem/\n")
    agent.raw("kv/sem/.lock", json.dumps({"Limit": 1, "Holders": {waiter: True}}).encode())
    page.wait_for(f"Holds\nsem/{waiter}")


def test_query_preview_follows_the_instances(agent, open_tab):
    page = open_tab(f"dc1/queries/{create_query(agent, 'late', 'late')}", "no healthy instance")
    register(agent, "late", "late")
    assert "no healthy instance" not in page.wait_for("1 instance in dc1")


def test_result_of_a_permission_test_does_not_outlast_the_acls(agent, open_tab):
    token = agent.token_with('service_prefix "" { policy = "read" }')
    page = open_tab(f"dc1/acls/tokens?filter={token['AccessorID']}", "Test permissions")
    page.click("Test permissions")
    page.click("Test")
    page.wait_for("✓ Allowed", "which tokens can read service")
    agent.put("acl/policy", Name="unrelated")
    assert "Allowed" not in page.wait_for("Run it again")
    visit(page, f"dc1/acls/tokens/{token['AccessorID']}", "Test permissions")
    page.click("Test")
    page.wait_for("read service: ✓ Allowed")
    agent.put(f"acl/token/{token['AccessorID']}", Policies=[])
    page.wait_for("read service: ✕ Denied")


def test_result_of_a_permission_test_outlasts_blocking_queries_that_time_out(open_tab):
    page = open_tab("dc1/kv/")
    page.run("""const ask = window.fetch;
        window.fetch = (url, more) => ask(url.replace("wait=15s", "wait=10ms"), more)""")
    visit(page, "dc1/acls/tokens?filter=Master", "Test permissions")
    page.click("Test permissions")
    page.click("Test")
    page.wait_for("✓ Allowed")
    page.requests.clear()
    wait_until(lambda: page.text() and str(page.requests).count("wait=10ms") > 1, what=page.text)
    advance_clock(page, 10)
    assert "✓ Allowed" in page.text()


def test_failing_check_and_its_instance_are_named(agent, open_tab):
    register(agent, "h1", "cart", id_="cart-1", status="critical", output="exit status 1")
    named = "cart-1 on h1, check “Queue depth”: exit status 1"
    page = open_tab("", named)
    visit(page, "dc1/services/cart", named)
    visit(page, "dc1/nodes", "Diagnose")
    page.click("Diagnose")
    page.wait_for(named, selector="dialog")
    page.click("Close")
    register(agent, "h2", "cart", id_="cart-2", status="critical", output="exit status 2")
    text = visit(page, "dc1/now", "2 instances, such as cart-")
    assert re.search(r"such as cart-(.) on h\1, check “Queue depth”: exit status \1", text)


def test_instances_that_fail_together_are_listed_with_their_own_outputs(agent, open_tab):
    failures = {"pay-1": ("h5", "exit status 1"), "pay-2": ("h4", "exit status 2")}
    for status in ("passing", "critical"):
        for id_, (node, output) in failures.items():
            register(agent, node, "pay", id_=id_, status=status, output=output)
    lines = [f"{id_} on {node}: {output}" for id_, (node, output) in failures.items()]
    page = open_tab("dc1/now/changes", "pay (pay-1, pay-2) on h5, h4", *lines)
    visit(page, "dc1/services/pay")
    page.wait_for(*lines, selector="section.changes")


def test_filter_of_intentions_includes_those_for_any_source(agent, open_tab):
    agent.put("connect/intentions/exact?source=*&destination=db", Action="deny")
    open_tab("dc1/intentions?filter=api", "deny any service → db")


def test_failed_search_does_not_say_that_nothing_matches(open_tab, proxy):
    page = open_tab("dc1/kv/", via=proxy)
    page.press("/")
    page.wait_for("Press Enter", selector="dialog")
    proxy.error_page = "<html></html>"
    page.type("zz")
    assert "No matches" not in page.wait_for("A proxy responded", selector="dialog")


# The test below adds a second datacenter.


def test_query_in_another_datacenter_has_that_datacenters_name(agent, secondary, open_tab):
    body = {"Name": "near", "Service": {"Service": "web", "Failover": {"NearestN": 1}}}
    local = json.loads(agent.raw("query", json.dumps(body).encode(), "POST"))["ID"]
    page = open_tab(f"dc2/queries/{create_query(secondary, 'far', 'web')}", "far.query.dc2.consul")
    visit(page, "dc2/datacenters", "Failover from dc1")
    assert page.run("document.querySelector('.rows a').pathname") == f"/ui/dc1/queries/{local}"
