"""Tests that the web UI shows nothing that the tab's token can no longer read."""

import pytest

from tests.interop.processes import wait_until
from tests.interop.web_ui import (
    ROOT,
    agent,
    browser,
    open_tab,
    proxy,
    readable,
    refresh,
    reload,
    visit,
)
from tests.svcmesh.api.secured import METHOD, signed

__all__ = ["agent", "browser", "open_tab", "proxy"]

pytestmark = pytest.mark.interop

VALUE, DRAFT = "value-of-the-key", "an hour of work"
KEY_PAGE = "dc1/kv/vault/edit"


@pytest.fixture(scope="module", autouse=True)
def _contents(agent):
    agent.raw("kv/vault", VALUE.encode())
    agent.put("acl/token", Description="payroll")
    agent.put("acl/auth-method", **METHOD)
    agent.put("acl/binding-rule", AuthMethod=METHOD["Name"], BindType="service", BindName="web")


def log_out(page):
    page.click("Log out", "header button")
    page.wait_for("Unsaved edits will be lost", selector="dialog")
    page.click("Log out", "dialog button")


def log_in(page, secret):
    page.click("Use another token")
    page.wait_for("Enter an ACL token", selector="dialog")
    page.press("Enter")  # An empty field must not count as a log-out.
    page.type(" ")
    page.press("Enter")  # Nor must a blank one.
    page.type(secret)
    page.press("Enter")


def log_in_with_jwt(agent):
    body = {"AuthMethod": METHOD["Name"], "BearerToken": signed()}
    return agent.http("/v1/acl/login", method="POST", body=body)


def test_back_after_a_log_out_loads_each_cached_page_anew(agent, open_tab):
    page = open_tab(KEY_PAGE, "Revision")
    # This proves that the back/forward cache is on, and records what it has kept.
    page.run("""addEventListener("pageshow", () => {
        localStorage.restored = `[${document.body.innerHTML}]`;
    })""")
    page.go(f"{agent.url}/ui/dc1/acls")
    page.wait_for("payroll")
    log_out(page)
    page.wait_for("You are browsing anonymously")
    for text in ("Bootstrap ACLs", "lacks permission 'key:read'"):
        page.run("history.back()")
        page.wait_for(text)
        assert not any(private in readable(page) for private in ("payroll", VALUE, ROOT))
    assert page.run("localStorage.restored") == "[]"


def test_draft_outlasts_a_deleted_token_and_another_login(agent, open_tab):
    token = agent.token_with('key "vault" { policy = "write" }')
    page = open_tab(KEY_PAGE, "Revision", token=token["SecretID"])
    page.fill("textarea", DRAFT)
    agent.raw(f"acl/token/{token['AccessorID']}", method="DELETE")
    page.wait_for("Your token was not found")
    assert VALUE not in readable(page)
    assert "Log out" in page.text("header")
    log_in(page, ROOT)
    page.wait_for("Not saved yet")
    assert DRAFT in readable(page)


def test_page_loses_its_data_with_the_permission_to_read_it(agent, open_tab):
    token = agent.token_with('key "vault" { policy = "read" }')
    page = open_tab(KEY_PAGE, "Revision", token=token["SecretID"])
    agent.put(f"acl/token/{token['AccessorID']}", Policies=[])
    refresh(page)
    page.wait_for("Not allowed")
    assert VALUE not in readable(page)


def test_clearing_the_token_is_a_log_out(open_tab):
    page = open_tab(KEY_PAGE, "Revision")
    page.fill("textarea", DRAFT)
    visit(page, "dc1/acls", "Your token")
    page.fill("main input", "")
    page.press("Enter")
    page.wait_for("You are browsing anonymously")
    assert page.run("sessionStorage.length") == 0


def test_log_out_works_while_the_agent_does_not_answer(open_tab, proxy):
    page = open_tab(KEY_PAGE, "Revision", via=proxy)
    proxy.error_page = "<html></html>"
    reload(page, "A proxy responded")
    log_out(page)
    page.wait_for("Log in", selector="header")
    assert page.run("sessionStorage.length") == 0


@pytest.mark.parametrize("is_reachable", [True, False])
def test_log_out_deletes_a_login_token_or_says_that_it_could_not(
    agent, open_tab, proxy, is_reachable
):
    token = log_in_with_jwt(agent)
    page = open_tab("dc1/acls", "You are", via=proxy, token=token["SecretID"])
    proxy.error_page = None if is_reachable else "<html></html>"
    log_out(page)
    page.wait_for("browsing anonymously" if is_reachable else "login token may still be valid")
    assert page.run("sessionStorage.length") == 0
    assert (token["AccessorID"] in str(agent.get("acl/tokens"))) != is_reachable


def test_token_with_an_invisible_character_is_rejected_in_the_dialog(open_tab):
    page = open_tab(KEY_PAGE, "Your token was not found", token="unknown")
    log_in(page, "a\u200bb")
    page.wait_for("The token contains the character U+200B", selector="dialog")
    page.fill("dialog input", ROOT)
    page.press("Enter")
    wait_until(lambda: VALUE in readable(page), what=page.text)
