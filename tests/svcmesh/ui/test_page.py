"""Tests the files served under `/ui/`. Browser tests are in `tests/interop/`."""

import gzip
import re

import pytest

from svcmesh.net.http.messages import ApiError, Request, Response
from svcmesh.net.http.routing import RequestContext, Router
from svcmesh.ui.page import FILES, Page


def get(path: str, **headers: str) -> Response:
    fields = {name.replace("_", "-"): value for name, value in headers.items()}
    page = Page()
    request = Request("GET", f"/ui/{path}", fields)
    router = Router[None, None]()
    router.add("GET", "/ui/", page.answer)
    return page.answer(RequestContext(None, request, *router.resolve("GET", f"/ui/{path}"), {}))


@pytest.mark.parametrize("place", ["", "dc1/services/web", "dc1/kv/assets/x/edit"])
def test_any_non_asset_path_returns_the_html_page(place: str) -> None:
    assert get(place).headers["Content-Type"] == "text/html; charset=utf-8"


def test_files_are_served_with_their_type_and_a_strict_policy() -> None:
    answer = get("assets/main.js")
    assert answer.headers["Content-Type"] == "text/javascript; charset=utf-8"
    policy = get("").headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; ")
    assert "unsafe" not in policy
    assert gzip.decompress(get("assets/main.js", accept_encoding="gzip").body) == answer.body


def test_matching_etag_returns_304() -> None:
    tag = get("assets/main.js").headers["ETag"]
    again = get("assets/main.js", if_none_match=tag)
    assert (again.status, again.body) == (304, b"")


def test_versioned_assets_are_immutable() -> None:
    (script,) = re.findall(r'src="/ui/(assets/\w+/main.js)"', get("").body.decode())
    assert "immutable" in get(script).headers["Cache-Control"]
    # Asset URLs from before an upgrade still work.
    old = get("assets/0123456789abcdef/main.js")
    assert (old.body, old.headers["Cache-Control"]) == (get(script).body, "no-cache")


@pytest.mark.parametrize("name", ["x.js", "../page.py", "..", "", "/etc/passwd", "main.js/"])
def test_unknown_asset_or_path_traversal_returns_404(name: str) -> None:
    with pytest.raises(ApiError) as caught:
        get(f"assets/{name}")
    assert caught.value.http_status == 404


def test_files_reference_only_existing_files_and_no_external_host() -> None:
    names = {path.name for path in FILES.iterdir()}
    for path in FILES.iterdir():
        text = path.read_text()
        used = re.findall(r"(?:from |import\()\"\./([^\"]+)\"|/ui/assets/([\w.]+)", text)
        assert {one or other for one, other in used} <= names | {"manual"}, path.name
        assert set(re.findall(r"https?://[\w.]+", text)) <= {"http://www.w3.org"}, path.name


def test_comments_and_indentation_are_stripped_safely() -> None:
    sent = get("assets/main.js").body.decode()
    assert not re.search(r"^\s|^//|^/\*", sent, re.MULTILINE)
    assert "function redraw() {" in sent
    for path in FILES.glob("*.js"):
        # A multiline template literal would lose its indentation.
        code = re.sub(r"\$\{[^{}]*\}|\"`\"", "", path.read_text())
        assert all(line.count("`") % 2 == 0 for line in code.splitlines()), path.name


def test_only_pages_and_images_of_the_manual_are_served() -> None:
    page = get("assets/manual/web-ui.md")
    assert page.body.startswith(b"# Web UI")
    assert page.headers["Content-Type"].startswith("text/plain")
    assert get("assets/manual/images/services.webp").headers["Content-Type"] == "image/webp"
    for name in ("../CHANGELOG.md", "CONTRIBUTING.md", "images/../../README.md", "images/"):
        with pytest.raises(ApiError):
            get(f"assets/manual/{name}")


def test_release_notes_are_served_with_the_manual() -> None:
    assert get("assets/manual/CHANGELOG.md").body.startswith(b"# Release notes")
