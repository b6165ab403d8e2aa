"""Tests in Chromium that the web UI renders every page of the manual."""

import re

import pytest

from svcmesh.ui.page import MANUAL_DIRECTORIES
from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, running, wait_until

pytestmark = pytest.mark.interop

RENDERED = """(() => {
    const article = document.querySelector(".manual").cloneNode(true);
    const ids = [...article.querySelectorAll("[id]")].map((one) => one.id);
    const links = [...article.querySelectorAll("a")].map((one) => one.href);
    article.querySelectorAll("pre, code").forEach((one) => one.replaceWith("code"));
    return { ids, links, prose: article.textContent };
})()"""
MARKUP = re.compile(r".{0,30}(?:`|\*\*|\]\(|\| ---|## |<a |<!--).{0,30}")


def test_no_markup_is_left_and_every_link_has_its_target(tmp_path):
    with (
        running(Svcmesh("n1", "127.0.199.9", tmp_path, "-dev")) as agent,
        Browser(tmp_path) as browser,
    ):
        base = f"http://{agent.address}:8500/ui/"
        page = browser.open(base)
        page.wait_for("Latest changes")
        page.click("Web UI", "footer a")
        page.wait_for("Any agent can serve the UI")
        rendered = {}
        manual = MANUAL_DIRECTORIES[0]
        for path in [*manual.rglob("*.md"), manual.parent / "CHANGELOG.md"]:
            url = f"{base}dc1/manual/{path.stem}"
            page.run(f"history.pushState(null, '', '{url}'); dispatchEvent(new Event('popstate'))")
            title = path.read_text().partition("# ")[2].partition("\n")[0].replace("`", "")
            wait_until(lambda title=title: page.text("h1") == title, what=title)
            rendered[url] = page.run(RENDERED)
        assert page.errors == []

    # The settings reference shows the empty choice as two literal backticks.
    texts = [one["prose"].replace("empty (``)", "") for one in rendered.values()]
    assert [found for text in texts for found in MARKUP.findall(text)] == []
    targets = {f"{url}#{name}" for url, one in rendered.items() for name in one["ids"]}
    links = {link for one in rendered.values() for link in one["links"] if link.startswith(base)}
    assert links - targets - rendered.keys() == set()
    upgrading, release_notes = f"{base}dc1/manual/upgrading", f"{base}dc1/manual/CHANGELOG"
    assert release_notes in rendered[upgrading]["links"]
    assert upgrading in rendered[release_notes]["links"]
