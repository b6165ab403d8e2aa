"""Tests that the forms of ACL objects and prepared queries notice changes by a second editor."""

import json
from typing import NamedTuple
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.interop.processes import wait_until
from tests.interop.web_ui import (
    ROOT,
    agent,
    browser,
    enter,
    field,
    open_tab,
    proxy,
    reload,
    secondary,
)

__all__ = ["agent", "browser", "open_tab", "proxy", "secondary"]

pytestmark = pytest.mark.interop

ACL_KINDS = {
    "token": "tokens",
    "policy": "policies",
    "role": "roles",
    "auth-method": "auth-methods",
    "binding-rule": "binding-rules",
}
MANAGEMENT = [{"Name": "global-management"}]
CHANGES = {
    "token": {"Policies": []},
    "policy": {"Rules": 'operator = "read"'},
    "role": {"Policies": []},
    "auth-method": {"MaxTokenTTL": "1h0m0s"},
    "binding-rule": {"BindName": "other"},
}
"""A change that a second editor makes, by kind of record."""


class Record(NamedTuple):
    api_path: str
    ui_path: str
    """The path of its form below a datacenter."""


def create(agent, kind):
    name = f"n{uuid4().hex}"
    match kind:
        case "token":
            fields = {"Policies": MANAGEMENT}
        case "policy":
            fields = {"Name": name, "Rules": 'operator = "write"'}
        case "role":
            fields = {"Name": name, "Policies": MANAGEMENT}
        case "auth-method":
            key = generate_private_key(SECP256R1()).public_key()
            pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
            fields = {"Name": name, "Type": "jwt", "Config": {"JWTValidationPubKeys": [pem]}}
        case "binding-rule":
            method = agent.get(create(agent, "auth-method").api_path)["Name"]
            fields = {"AuthMethod": method, "BindType": "service", "BindName": "web"}
    created = agent.put(f"acl/{kind}", Description="original", **fields)
    id_ = created.get("AccessorID") or created.get("ID") or name
    return Record(f"acl/{kind}/{id_}", f"acls/{ACL_KINDS[kind]}/{id_}")


def create_query(agent, **fields):
    body = {"Name": f"n{uuid4().hex}", "Service": {"Service": "web"}, **fields}
    id_ = json.loads(agent.raw("query", json.dumps(body).encode(), "POST"))["ID"]
    return Record(f"query/{id_}", f"queries/{id_}")


def change(agent, record, **fields):
    """Change some fields of a record through the API, and return the result."""
    stored = agent.get(record.api_path)
    agent.put(record.api_path, **(stored[0] if isinstance(stored, list) else stored) | fields)
    return agent.get(record.api_path)


def save_description(page, text):
    enter(page, "Description", text)
    page.click("Save")


def wait_until_saved(page):
    is_ready = "!document.querySelector('main button.do').disabled"
    wait_until(lambda: page.text("output") == "Saved" and page.run(is_ready), what=page.text)


def wait_for_question(page, fields):
    page.wait_for(f"Changed since you began to edit: {fields}.", selector="dialog")


@pytest.mark.parametrize("kind", ACL_KINDS)
def test_save_asks_before_it_overwrites_a_change(agent, open_tab, kind):
    record = create(agent, kind)
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    theirs = change(agent, record, **CHANGES[kind])
    save_description(page, "mine")
    wait_for_question(page, *CHANGES[kind])
    page.click("Cancel")
    assert agent.get(record.api_path) == theirs
    wait_until(lambda: not page.text("dialog"), what="the dialog is closed")
    page.click("Save")
    wait_for_question(page, *CHANGES[kind])
    page.click("Overwrite", "dialog button")
    wait_until_saved(page)
    assert agent.get(record.api_path)["Description"] == "mine"


def test_change_while_the_question_is_open_raises_another(agent, open_tab):
    record = create(agent, "token")
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    change(agent, record, Description="theirs")
    save_description(page, "mine")
    wait_for_question(page, "Description")
    theirs = change(agent, record, Policies=[])
    page.click("Overwrite", "dialog button")
    wait_for_question(page, "Policies")
    assert agent.get(record.api_path) == theirs


def test_draft_remembers_its_base_and_holds_no_secret(agent, open_tab):
    record = create(agent, "token")
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    enter(page, "Description", "mine")
    secret = change(agent, record, Policies=[])["SecretID"]
    reload(page, "Not saved yet")
    page.click("Save")
    wait_for_question(page, "Policies")
    assert secret not in page.run("JSON.stringify(sessionStorage)")


def test_draft_of_an_earlier_release_is_saved_without_a_base(agent, open_tab):
    record = create(agent, "token")
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    enter(page, "Description", "mine")
    page.run("""const key = Object.keys(sessionStorage).find((one) => one.startsWith("draft:"));
        sessionStorage[key] = JSON.stringify({ record: JSON.parse(sessionStorage[key]).record })""")
    reload(page, "Not saved yet")
    page.click("Save")
    wait_until_saved(page)
    assert agent.get(record.api_path)["Description"] == "mine"


@pytest.mark.parametrize(
    ("dc", "kind"),
    [*(("dc1", kind) for kind in ACL_KINDS), ("dc2", "token"), ("dc2", "policy")],
)
def test_two_saves_in_a_row_and_undo_need_no_confirmation(agent, secondary, open_tab, dc, kind):
    record = create(agent, kind)
    server = agent if dc == "dc1" else secondary
    wait_until(lambda: server.get(record.api_path), what="the record is replicated")
    page = open_tab(f"{dc}/{record.ui_path}", "Description", via=server)
    for text in ("first", "second"):
        save_description(page, text)
        wait_until_saved(page)
    assert agent.get(record.api_path)["Description"] == "second"
    page.click("Undo")
    wait_until(lambda: agent.get(record.api_path)["Description"] == "first",
               what=lambda: page.text("body"))  # fmt: skip


def test_undo_refuses_if_the_record_has_changed_since_the_save(agent, open_tab):
    record = create(agent, "token")
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    save_description(page, "mine")
    wait_until_saved(page)
    theirs = change(agent, record, Policies=[])
    page.click("Undo")
    page.wait_for("Nothing was undone", "Policies", selector=".told")
    assert agent.get(record.api_path) == theirs


def test_edit_can_be_saved_after_the_response_to_a_save_was_lost(agent, open_tab, proxy):
    record = create(agent, "token")
    page = open_tab(f"dc1/{record.ui_path}", "Description", via=proxy)
    proxy.loses_writes = True
    save_description(page, "first")
    page.wait_for("Gateway Timeout")
    proxy.loses_writes = False
    save_description(page, "second")
    wait_for_question(page, "Description")
    page.click("Overwrite", "dialog button")
    wait_until_saved(page)
    assert agent.get(record.api_path)["Description"] == "second"


def test_edit_can_be_saved_after_a_linked_policy_was_renamed(agent, open_tab):
    policy, record = create(agent, "policy"), create(agent, "token")
    change(agent, record, Policies=[{"Name": agent.get(policy.api_path)["Name"]}])
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    change(agent, policy, Name="renamed")
    save_description(page, "mine")
    wait_for_question(page, "Policies")
    page.click("Overwrite", "dialog button")
    wait_until_saved(page)
    assert [one["Name"] for one in agent.get(record.api_path)["Policies"]] == ["renamed"]


@pytest.mark.parametrize("kind", ["token", "policy"])
def test_saving_a_deleted_record_says_that_it_is_gone(agent, open_tab, kind):
    record = create(agent, kind)
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    agent.raw(record.api_path, method="DELETE")
    save_description(page, "mine")
    assert page.wait_for("found", selector="form .failure").startswith("Not found: it was removed")


def test_query_form_asks_before_it_overwrites_a_change(agent, open_tab):
    record = create_query(agent)
    page = open_tab(f"dc1/{record.ui_path}", "DNS TTL")
    enter(page, "DNS TTL", "10s")
    theirs = change(agent, record, Service={"Service": "shop"})
    reload(page, "Not saved yet")
    page.click("Save")
    wait_for_question(page, "Service.Service")
    assert agent.get(record.api_path) == theirs
    page.click("Overwrite", "dialog button")
    page.wait_for("New query")
    (saved,) = agent.get(record.api_path)
    assert (saved["Service"]["Service"], saved["DNS"]["TTL"]) == ("web", "10s")


def race(page, agent, record, **fields):
    """Press Save, and change the record between the form's read and its write."""
    page.run("""const ask = window.fetch;
        window.fetch = async (url, options) => {
            const isFirstWrite = options.method === "PUT" && !window.resume;
            if (isFirstWrite) await new Promise((go) => (window.resume = go));
            return ask(url, options);
        }""")
    page.click("Save")
    wait_until(lambda: page.run("Boolean(window.resume)"), what="the write is held")
    theirs = change(agent, record, **fields)
    page.run("resume()")
    return theirs


@pytest.mark.parametrize("kind", ["token", "binding-rule"])
def test_change_just_before_the_write_raises_the_question(agent, open_tab, kind):
    record = create(agent, kind)
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    enter(page, "Description", "mine")
    theirs = race(page, agent, record, **CHANGES[kind])
    wait_for_question(page, *CHANGES[kind])
    assert agent.get(record.api_path) == theirs


def test_change_of_a_query_token_just_before_the_write_is_kept(agent, open_tab):
    secret = agent.get(create(agent, "token").api_path)["SecretID"]
    record = create_query(agent)
    page = open_tab(f"dc1/{record.ui_path}", "DNS TTL")
    enter(page, "DNS TTL", "10s")
    race(page, agent, record, Token=secret)
    page.wait_for("New query")
    (saved,) = agent.get(record.api_path)
    assert (saved["Token"], saved["DNS"]["TTL"]) == (secret, "10s")


def test_change_that_is_not_replicated_yet_raises_the_question(agent, secondary, open_tab):
    record = create(agent, "policy")
    wait_until(lambda: secondary.get(record.api_path), what="the record is replicated")
    page = open_tab(f"dc2/{record.ui_path}", "Description", via=secondary)
    secondary.put("agent/token/replication", Token=str(uuid4()))
    try:
        # The change ends the blocking query that still has the valid token.
        create(agent, "policy")
        wait_until(lambda: secondary.get("acl/replication")["LastErrorMessage"], what="it fails")
        theirs = change(agent, record, **CHANGES["policy"])
        save_description(page, "mine")
        wait_for_question(page, "fields that have not been replicated here yet")
        assert agent.get(record.api_path) == theirs
        page.click("Overwrite", "dialog button")
        wait_until_saved(page)
        assert agent.get(record.api_path)["Description"] == "mine"
        assert "out of date" not in page.text()
    finally:
        secondary.put("agent/token/replication", Token=ROOT)
        latest = create(agent, "policy")
        wait_until(lambda: secondary.get(latest.api_path), what="replication resumes")


def test_form_says_that_its_record_has_changed_and_keeps_the_edit(agent, open_tab):
    record = create(agent, "role")
    page = open_tab(f"dc1/{record.ui_path}", "Description")
    enter(page, "Description", "mine")
    change(agent, record, Description="theirs")
    page.wait_for("This form is out of date. The stored version has changed: Description.")
    agent.raw(record.api_path, method="DELETE")
    page.wait_for("This record has been deleted")
    page.type(" too")
    reload(page, "This record has been deleted")
    assert page.run(f"{field('Description')}.value") == "mine too"


def test_new_auth_method_does_not_replace_one(agent, open_tab):
    record = create(agent, "auth-method")
    stored = agent.get(record.api_path)
    page = open_tab("dc1/acls/auth-methods/create", "Description")
    enter(page, "Name", stored["Name"].upper())
    page.run("document.querySelector('textarea').select()")
    page.paste(json.dumps(stored["Config"]))
    page.click("Save")
    page.wait_for(f"The auth method {stored['Name']} already exists")
    assert agent.get(record.api_path) == stored


def test_query_keeps_its_stored_token_and_its_draft_holds_none(agent, open_tab):
    old, new = (agent.get(create(agent, "token").api_path)["SecretID"] for _ in range(2))
    record = create_query(agent, Token=old)
    page = open_tab(f"dc1/{record.ui_path}", "DNS TTL")
    enter(page, "DNS TTL", "10s")
    assert old not in page.run("JSON.stringify(sessionStorage)")
    change(agent, record, Token=new)
    page.click("Save")
    page.wait_for("New query")
    (saved,) = agent.get(record.api_path)
    assert (saved["Token"], saved["DNS"]["TTL"]) == (new, "10s")
