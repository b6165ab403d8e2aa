"""Tests that the web UI's editor of keys changes only what the user has changed."""

import json

import pytest

from tests.interop.processes import wait_until
from tests.interop.web_ui import agent, browser, open_tab, proxy, record_errors, wait_for_request

__all__ = ["agent", "browser", "open_tab", "proxy"]

pytestmark = pytest.mark.interop

LF, CRLF, MIXED = b"one\ntwo\n", b"one\r\ntwo\r\n", b"one\r\ntwo\nthree\rfour"
CONFLICT = "This key changed while you were editing"


class Editor:
    """A key that has had each of `values`, open in a tab with the focus in the editor."""

    def __init__(self, agent, open_tab, key, values, via):
        self._agent, self.key = agent, key
        for value in values:
            self.write(value)
        self.page = open_tab(f"dc1/kv/{key}/edit", "Revision", via=via)
        self.focus()

    def write(self, value):
        """Write the key as another client."""
        self._agent.raw(f"kv/{self.key}?flags=7", value)

    def focus(self, key="End"):
        self.page.run("document.querySelector('textarea').focus()")
        self.page.press(key, with_control=True)

    def text(self):
        return self.page.run("document.querySelector('textarea').value")

    def wait_for_text(self, text):
        wait_until(lambda: self.text() == text, what=self.text)

    def save(self):
        """Save with the keyboard, and return the stored value."""
        is_enabled = "!document.querySelector('main button.do').disabled"
        wait_until(lambda: self.page.run(is_enabled), what=self.page.text)
        self.page.press("Enter", with_control=True)
        self.page.wait_for("Saved.")
        return self._agent.raw(f"kv/{self.key}?raw")


@pytest.fixture
def edit(agent, open_tab, request):
    key = f"key{request.session.items.index(request.node)}"
    return lambda *values, via=agent: Editor(agent, open_tab, key, values, via)


@pytest.mark.parametrize(("earlier", "current"), [(LF, CRLF), (CRLF, LF), (MIXED, CRLF)])
def test_earlier_value_is_restored_byte_for_byte(edit, earlier, current):
    editor = edit(earlier, current)
    editor.page.click("Use this value")
    assert editor.save() == earlier


def test_typing_keeps_crlf_the_cursor_and_undo(edit):
    editor = edit(CRLF)
    editor.focus("Home")
    editor.page.press("x")
    editor.page.press("z", with_control=True)
    for key in ("a", "Enter", "b"):
        editor.page.press(key)
    assert editor.save() == b"a\r\nb" + CRLF


def test_value_that_is_cleared_and_retyped_keeps_crlf(edit):
    editor = edit(CRLF)
    editor.page.press("a", with_control=True)
    editor.page.press("Backspace")
    assert editor.text() == ""
    editor.page.type("three\nfour")
    assert editor.save() == b"three\r\nfour"


@pytest.mark.parametrize(("choice", "ending"), [("LF", b"\n"), ("CRLF", b"\r\n")])
def test_value_with_mixed_endings_is_editable_once_an_ending_is_chosen(edit, choice, ending):
    editor = edit(MIXED)
    editor.page.press("x")
    assert editor.text() == "one\ntwo\nthree\nfour"
    editor.page.click(choice)
    editor.focus()
    editor.page.press("y")
    assert editor.save() == ending.join([b"one", b"two", b"three", b"foury"])


def test_chosen_ending_survives_clearing_the_value(edit):
    editor = edit(MIXED)
    editor.page.click("LF")
    editor.page.fill("textarea", "a")
    editor.page.type("\nb")
    assert editor.save() == b"a\nb"


def test_flags_and_byte_order_mark_are_kept(agent, edit):
    editor = edit(b"\xef\xbb\xbf" + CRLF)
    editor.page.press("x")
    assert editor.save() == b"\xef\xbb\xbf" + CRLF + b"x"
    assert agent.get(f"kv/{editor.key}")[0]["Flags"] == 7


@pytest.mark.parametrize("late", ["index=", "PUT "], ids=["new revision", "confirmation"])
def test_typing_continues_at_the_cursor_whichever_response_to_a_save_is_late(edit, proxy, late):
    editor = edit(b"port = 8\nlast", via=proxy)
    page = editor.page
    wait_for_request(page, "index=")
    errors = record_errors(page)
    editor.focus("Home")
    page.press("End")
    page.press("0")
    response = proxy.delay(late)
    page.press("Enter", with_control=True)
    page.wait_for("Saved." if late == "index=" else "14 bytes")
    page.press("1")
    assert editor.text() == "port = 801\nlast"
    page.press("Enter", with_control=True)  # Too early: the new revision's index is needed.
    response.release()
    page.wait_for("14 bytes")
    page.press("2")
    wait_until(lambda: page.text() and all("index=" in url for url in page.in_flight.values()),
               what="the first save is confirmed")  # fmt: skip
    assert editor.save() == b"port = 8012\nlast"
    assert errors() == []


def test_other_write_appears_in_a_clean_editor_and_conflicts_with_an_edit(edit):
    editor = edit(CRLF)
    editor.page.press("x")
    editor.save()
    editor.write(b"theirs")
    editor.wait_for_text("theirs")
    editor.page.press("y")
    editor.write(b"again")
    editor.page.wait_for(CONFLICT)
    editor.page.press("z")  # The editor still has the focus.
    assert editor.text() == "theirsyz"


def test_undoing_a_discard_conflicts_with_a_write_in_between(edit):
    editor = edit(b"old")
    editor.page.press("x")
    editor.page.click("Discard changes")
    editor.write(b"theirs")
    editor.wait_for_text("theirs")
    editor.page.click("Undo")
    assert editor.text() == "oldx"
    assert CONFLICT in editor.page.text()


def test_replaced_revision_is_shown_again_after_a_snapshot_is_restored(agent, edit):
    editor = edit(b"good")
    snapshot = agent.raw("snapshot")
    editor.page.fill("textarea", "bad")
    editor.save()
    editor.page.wait_for("3 bytes")
    agent.raw("snapshot", snapshot)
    editor.wait_for_text("good")
    assert "4 bytes" in editor.page.text()


def test_keystroke_does_not_compare_the_revisions_again(edit):
    def decoded_per_edit(text):
        # One script does it all, so that no response can redraw the page in between.
        return page.run(f"""(() => {{
            const field = document.querySelector("textarea");
            [window.decoded, field.value] = [0, "{text}"];
            field.dispatchEvent(new Event("input", {{ bubbles: true }}));
            return decoded;
        }})()""")

    editor = edit(b"0")
    page = editor.page
    page.run("const real = atob; window.atob = (text) => (window.decoded++, real(text))")
    without_revisions = decoded_per_edit("0x")
    decoded_per_edit("0")
    for number in range(1, 10):
        editor.write(b"%d" % number)
    editor.wait_for_text("9")
    assert decoded_per_edit("9x") == without_revisions > 0


def test_key_that_ends_in_a_slash_has_its_own_page(agent, open_tab):
    agent.raw("kv/team", b"another key")
    page = open_tab("dc1/kv/create", "Name, with /")
    page.fill("form input", "team/")
    page.fill("textarea", "folder")
    page.click("Save")
    page.wait_for("6 bytes")
    page.go(f"{agent.url}/ui/dc1/kv/team/")  # The URL of a folder in Consul's UI.
    page.wait_for("(no name)")
    page.run("document.querySelector('.rows a').click()")
    page.wait_for("Revision")
    assert page.run("document.querySelector('textarea').value") == "folder"
    page.go(f"{agent.url}/ui/dc1/kv/team/edit")  # The URL of a key in Consul's UI.
    page.wait_for("11 bytes")


@pytest.mark.parametrize(("hidden", "is_complete"), [("app/secret", False), ("other", True)])
def test_export_says_if_acls_have_omitted_keys(agent, open_tab, hidden, is_complete):
    for key in ("app/public", "app/secret"):
        agent.raw(f"kv/{key}", b"1")
    rules = f'key_prefix "" {{ policy = "read" }} key "{hidden}" {{ policy = "deny" }}'
    policy = agent.put("acl/policy", Name=f"export-{is_complete}", Rules=rules)
    token = agent.put("acl/token", Policies=[{"ID": policy["ID"]}])
    page = open_tab("dc1/kv/app/", "public", token=token["SecretID"])
    page.run("URL.createObjectURL = (file) => (window.file = file, '#')")
    page.run("HTMLAnchorElement.prototype.click = () => {}")  # Nothing is downloaded.
    page.click("Export")
    wait_until(lambda: page.run("Boolean(window.file)"), what="the file is ready")
    assert len(json.loads(page.run("file.text()"))) == (2 if is_complete else 1)
    assert ("omits keys that your token cannot read" in page.text("body")) != is_complete


def test_save_whose_response_was_lost_is_no_conflict(edit, proxy):
    editor = edit(b"one", via=proxy)
    proxy.loses_writes = True
    editor.page.type("!")
    editor.page.click("Save")
    editor.page.wait_for("4 bytes")
    wait_until(lambda: "Not saved" not in editor.page.text(), what=editor.page.text)
    assert CONFLICT not in editor.page.text()
    proxy.loses_writes = False
    editor.page.type("?")
    assert editor.save() == b"one!?"
