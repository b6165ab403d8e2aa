"""Tests, key by key, that the web UI's forms save what was typed and lose nothing."""

import json

import pytest

from tests.interop.processes import wait_until
from tests.interop.web_ui import (
    agent,
    browser,
    enter,
    field,
    open_tab,
    proxy,
    readable,
    reload,
    visit,
)

__all__ = ["agent", "browser", "open_tab", "proxy"]

pytestmark = pytest.mark.interop

QUERY = {"Service": {"Service": "web"}}


def create_query(agent, **fields):
    return json.loads(agent.raw("query", json.dumps(QUERY | fields).encode(), "POST"))["ID"]


def test_role_is_saved_as_typed(agent, open_tab):
    page = open_tab("dc1/acls/roles/create", "Description")
    enter(page, "Name", "deploy ")
    enter(page, "Service identities", "web:")
    page.press("Enter")
    page.wait_for('Service identities: "web:" is invalid')
    enter(page, "Service identities", "web d")
    page.press("Backspace")
    page.type("api")
    enter(page, "Node identities", "a n2:dc1")
    for key in ("Home", "Delete", *"n1:dc1", "Enter"):
        page.press(key)
    page.wait_for("deploy\nDelete")
    role = agent.get("acl/role/name/deploy")
    assert {one["ServiceName"] for one in role["ServiceIdentities"]} == {"web", "api"}
    assert {one["NodeName"] for one in role["NodeIdentities"]} == {"n1", "n2"}


def test_keys_move_through_the_policies_and_only_enter_adds_one(open_tab):
    def added():
        return page.run("[...document.querySelectorAll('.chosen button')].map((b) => b.innerText)")

    page = open_tab("dc1/acls/roles/create", "Description")
    page.run("(window.menu = document.querySelector('select')).focus()")
    for key in ("ArrowDown", "g", "Tab"):
        page.press(key)
    assert (added(), page.run("menu.value")) == ([], "")
    page.run("menu.focus()")
    page.press("ArrowDown")
    name = page.run("menu.value")
    page.press("Enter")
    assert added() == [f"{name} ✕"]
    assert page.text(".failure") == ""


def test_edit_of_a_key_survives_its_deletion_and_creates_it_again(agent, open_tab):
    agent.raw("kv/gone?flags=7", b"old")
    page = open_tab("dc1/kv/gone/edit", "Revision")
    page.fill("textarea", "my")
    agent.raw("kv/gone", method="DELETE")
    page.wait_for("This key was deleted while you were editing")
    page.type(" text")
    reload(page, "This key was deleted while you were editing")
    page.click("Save")
    page.wait_for("7 bytes, flags 7")
    assert agent.raw("kv/gone?raw") == b"my text"


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("kind", ["key", "role", "query"])
def test_text_typed_during_a_slow_save_survives_a_reload(agent, open_tab, proxy, kind, is_new):
    name = f"slow-{kind}-{is_new}"
    if kind == "key":
        agent.raw(f"kv/{name}", b"old", "DELETE" if is_new else "PUT")
        path, selector = "kv/create" if is_new else f"kv/{name}/edit", "textarea"
    elif kind == "role":
        path = f"acls/roles/{'create' if is_new else agent.put('acl/role', Name=name)['ID']}"
        selector = "label:nth-child(2) input"
    else:
        path = f"queries/{'create' if is_new else create_query(agent, Name=name)}"
        selector = "label:nth-child(2) input"
    page = open_tab(f"dc1/{path}", "Save", via=proxy)
    if is_new:
        page.fill("form input", name)
    page.fill(selector, "sent")
    response = proxy.delay("POST /v1/query HTTP" if is_new and kind == "query" else "PUT ")
    page.click("Save")
    response.wait_until_reached()
    page.type("+later")
    response.release()
    is_done = "!location.pathname.endsWith('create') && document.querySelector('.do:enabled')"
    if kind == "key":  # Its button stays enabled during a save, so only the draft shows the end.
        is_done += """ && Object.values(sessionStorage).join().includes('"original":"sent"')"""
    wait_until(lambda: page.run(f"Boolean({is_done})"), what=page.text)
    text = reload(page, "Not saved yet")
    assert page.run(f"document.querySelector('{selector}').value") == "sent+later"
    assert not any(words in text for words in ("out of date", "changed while"))


def test_new_value_in_another_format_is_not_broken_json(open_tab):
    page = open_tab("dc1/kv/create", "Name, with /")
    for value in "[main]\na=1", "[Übersicht]", "[2027-01-09] started":
        page.fill("textarea", value)
        assert "JSON" not in page.text()
    page.fill("form input", "..")
    page.click("Save")
    page.wait_for('A browser cannot use the name ".."')


def test_query_with_failover_targets_can_be_edited(agent, open_tab):
    service = {"Service": "web", "Failover": {"Targets": [{"Datacenter": "dc2"}]}}
    id_ = create_query(agent, Name="targets", Service=service)
    page = open_tab(f"dc1/queries/{id_}", "Failover datacenters")
    assert page.run(f"{field('Failover datacenters')}.value") == "dc2"
    enter(page, "Failover datacenters", "dc3 dc2\n")
    page.wait_for("New query", "dc3, then dc2")


def test_query_with_a_hidden_token_says_why_it_cannot_be_edited(agent, open_tab):
    secret = agent.token_with('query_prefix "" { policy = "write" }')["SecretID"]
    id_ = create_query(agent, Name="hidden", Token=secret)
    page = open_tab(f"dc1/queries/{id_}", "Editing it needs acl:write", token=secret)
    assert page.run("document.querySelector('.do').disabled")


def test_template_is_previewed_for_a_name(agent, open_tab):
    agent.put("agent/service/register", Name="mail")
    template, service = {"Type": "name_prefix_match"}, {"Service": "${name.suffix}"}
    id_ = create_query(agent, Name="geo-", Template=template, Service=service)
    page = open_tab(f"dc1/queries/{id_}", "Enter a name to see the result")
    enter(page, "Name to look up", "geo-mail")
    page.wait_for("1 instance in dc1")


def test_maintenance_lasts_a_day_and_rejects_an_unknown_unit(agent, open_tab):
    agent.put("agent/service/register", Name="shop")
    page = open_tab("dc1/services/shop/instances/s1/shop", "Start maintenance")
    page.click("Start maintenance")
    enter(page, "Duration", "1w\n")
    page.wait_for('Duration: "1w" is invalid', selector="dialog")
    enter(page, "Duration", "1d\n")
    page.wait_for("End maintenance")
    assert any("for=24h" in url for url in page.requests)


def test_period_of_the_history_keeps_its_form_and_includes_the_current_minute(agent, open_tab):
    page = open_tab("dc1/now/changes?since=1h&until=2h", "must be earlier than until", "From … to")
    visit(page, "dc1/now/changes", "Only the last change of each key is listed")
    page.click("From … to …")
    page.run("document.querySelector('[name=since]').value = '2999-01-01T00:00'")
    page.click("Show")
    page.wait_for("From must be earlier than To", selector="body")
    page.run("document.querySelector('[name=since]').value = '2020-01-01T00:00'")
    agent.raw("kv/just-now", b"1")
    page.wait_for("just-now")
    assert "2020-01-01T00:00" in readable(page)
    page.click("Show")
    page.wait_for("From ", "00:00:00\n", "just-now")
