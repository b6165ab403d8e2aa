"""Tests in Chromium the web UI's problem list, identity fields, retries and availability chart."""

import json

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, running, wait_until

pytestmark = pytest.mark.interop

ADDRESS = "127.0.83.61"
UI = f"http://{ADDRESS}:8500/ui/dc1"
TOKEN = "5e0cbd1f-6a53-4c52-9d0c-0f7d3b1a9c11"
ACL = f'acl {{ enabled = true, tokens {{ initial_management = "{TOKEN}", default = "{TOKEN}" }} }}'


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    flags = "-ui", "-server", "-bootstrap-expect=1", "-hcl", ACL
    with running(Svcmesh("n1", ADDRESS, tmp_path_factory.mktemp("agent"), *flags)) as agent:
        wait_until(lambda: agent.http("/v1/acl/tokens"), what="the management token")
        yield agent


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture
def page(agent, browser):
    page = browser.open(f"{UI}/services")
    page.wait_for("consul")
    yield page
    assert page.errors == []
    page.close()


def with_module(page, name, code):
    """Run the body of a function in the page, with the module's exports as `module`."""
    return page.run(f"import('/ui/assets/{name}.js').then((module) => {{ {code} }})")


def test_warning_of_a_service_does_not_replace_its_outage(agent, page):
    agent.register(Name="pay", Port=80, Address="not a host", Check={"TTL": "1h"})
    for status in "pass", "fail":
        agent.http(f"/v1/agent/check/{status}/service:pay", method="PUT")
    page.go(f"{UI}/now")
    page.wait_for("pay has a definition that cannot work", "pay: its only instance is down")
    agent.http("/v1/agent/check/pass/service:pay", method="PUT")
    wait_until(lambda: "is down" not in page.text(".problems"), what=page.text)
    assert "no longer listed" not in page.text(".problems")


def test_reworded_problem_is_not_shown_as_a_former_one(page):
    texts = "has no leader", "is unreachable from this agent"
    lists = [[{"Subject": "store", "Name": "", "Text": text}] for text in texts]
    code = f"""const list = module.steady();
        return {json.dumps(lists)}.map((all) => list.problems(all, "dc1", null, true).length);"""
    assert with_module(page, "steady", code) == [1, 1]


def test_rows_with_the_same_key_survive_a_redraw(page):
    code = """const list = document.createElement("ol");
        const rows = () => ["a", "b"].map((text) => module.h("li", { key: "same" }, text));
        return [1, 2].map(() => (module.draw(list, rows()), list.textContent));"""
    assert with_module(page, "dom", code) == ["ab", "ab"]


@pytest.mark.parametrize(
    ("advice", "html"),
    [
        ("Wait. Or run `join`.", 'Wait. Or run <span class="unbroken"><code>join</code>.</span>'),
        (
            "Join. (1) Stop. (2) Run `init`.",
            'Join.<br>(1) Stop.<br>(2) Run <span class="unbroken"><code>init</code>.</span>',
        ),
    ],
)
def test_only_advice_with_numbered_steps_has_a_line_for_each(page, advice, html):
    code = f"""return import("/ui/assets/dom.js").then(({{ draw }}) => {{
        const paragraph = document.createElement("p");
        draw(paragraph, module.adviceLines({json.dumps(advice)}));
        return paragraph.innerHTML;
    }});"""
    assert with_module(page, "parts", code) == html


def test_history_names_both_causes_of_a_service_that_was_missing_after_a_start(agent, page):
    agent.register(Name="billing", Port=80)
    agent.http("/v1/agent/service/deregister/billing", method="PUT")
    page.go(f"{UI}/now/changes?about=registrations")
    page.wait_for("deregistered")
    assert "could not be reached" not in page.text()

    page.run("""const parse = JSON.parse;
        JSON.parse = (text, ...rest) =>
            parse(text.replaceAll(/"WhileAway": ?false/g, '"WhileAway":true'), ...rest);""")
    agent.register(Name="billing2", Port=80)
    page.wait_for("deregistered while this agent was down, or could not be reached")
    assert page.text().count("could not be reached") == page.text().count("deregistered")


def type_into(page, label, text):
    """Append `text` to a field one character at a time, as a keyboard does."""
    page.run(
        f"""(() => {{
            const labels = [...document.querySelectorAll("label")];
            const {{ control }} = labels.find((one) => one.firstChild.data === {json.dumps(label)});
            control.focus();
            control.setSelectionRange(control.value.length, control.value.length);
        }})()"""
    )
    for character in text:
        page.type(character)


def edit_role(agent, page, name, label, text):
    """Create a role with one service identity, edit it in the page, and return it."""
    identities = [{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}]
    role = agent.http(
        "/v1/acl/role", method="PUT", body={"Name": name, "ServiceIdentities": identities}
    )
    page.go(f"{UI}/acls/roles/{role['ID']}")
    page.wait_for(label)
    type_into(page, label, text)
    page.click("Save")
    page.wait_for("Saved")
    return agent.http(f"/v1/acl/role/{role['ID']}")


@pytest.mark.parametrize(("text", "datacenters"), [(" db", None), (" db:dc3", ["dc3"])])
def test_new_service_identity_keeps_the_datacenters_of_the_others(agent, page, text, datacenters):
    role = edit_role(agent, page, f"services-{len(text)}", "Service identities", text)
    found = {one["ServiceName"]: one.get("Datacenters") for one in role["ServiceIdentities"]}
    assert found == {"web": ["dc1", "dc2"], "db": datacenters}


def test_node_identity_can_be_typed(agent, page):
    role = edit_role(agent, page, "nodes", "Node identities", "n1:dc1")
    assert role["NodeIdentities"] == [{"NodeName": "n1", "Datacenter": "dc1"}]


def test_permissions_are_tested_in_the_selected_datacenter(page):
    code = """window.fetch = async (url) => Response.json([{ Allow: url.endsWith("?dc=dc2") }]);
        return module.isAllowed({ params: { dc: "dc2" } }, "secret", {});"""
    assert with_module(page, "access", code)


def test_request_over_a_limit_is_retried(page):
    page.run(
        """(() => {
            const ask = window.fetch;
            window.fetch = async (...asked) => {
                if (!asked[0].startsWith("/v1/query")) return ask(...asked);
                window.fetch = ask;
                return new Response("RPC rate limit exceeded", { status: 429 });
            };
        })()"""
    )
    page.click("Queries")
    page.wait_for("There are no queries")
    assert "native" in page.run("String(window.fetch)"), "a request was rejected"


@pytest.mark.parametrize(
    ("name", "is_planned", "caption"),
    [("mail", True, "No instance was"), ("shop", False, "Instances were down for")],
)
def test_failure_during_maintenance_is_not_downtime(agent, page, name, is_planned, caption):
    agent.register(Name=name, Port=80, Check={"TTL": "1h", "Status": "passing"})
    steps = [f"check/{status}/service:{name}" for status in ("fail", "pass")]
    if is_planned:
        start, end = (f"service/maintenance/{name}?enable={is_on}" for is_on in ("true", "false"))
        steps = [start, *steps, end]
    for step in steps:
        agent.http(f"/v1/agent/{step}", method="PUT")
    page.go(f"{UI}/services/{name}")
    page.wait_for("critical → passing", "last hour")
    assert page.text("figcaption").startswith(caption)
