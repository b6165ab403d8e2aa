"""Serves the web UI's static files. Any other path under `/ui/` returns `index.html`."""

import os
import re
import sys
import zlib
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from svcmesh.net.http.encoding import BASE_HEADERS, GZIP
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.routing import RequestContext

FILES: Final = Path(__file__).parent / "files"
ASSETS: Final = "assets/"
"""The path prefix of static files, as in Consul's UI. It is not used as a datacenter name."""
MANUAL: Final = f"{ASSETS}manual/"
MANUAL_DIRECTORIES: Final = FILES.parents[2] / "docs", Path(sys.prefix, "share/doc/svcmesh/docs")
"""The manual is in the checkout, or under the prefix into which the package was installed."""

TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
MANUAL_TYPES: Final = {
    ".md": "text/plain; charset=utf-8",
    ".svg": "image/svg+xml",
    ".webp": "image/webp",
}

POLICY: Final = "; ".join([
    "default-src 'none'",
    *(f"{kind}-src 'self'" for kind in ("script", "style", "img", "connect")),
    *(f"{directive} 'none'" for directive in ("base-uri", "form-action", "frame-ancestors")),
    # Prevent HTML injection: the browser rejects `innerHTML` and similar APIs.
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
])  # fmt: skip

HEADERS: Final = {
    **BASE_HEADERS,
    "Cache-Control": "no-cache",  # Revalidate with the ETag.
    "X-Content-Type-Options": "nosniff",
}
DOCUMENT_HEADERS: Final = {"Content-Security-Policy": POLICY, "Referrer-Policy": "no-referrer"}
"""Headers for HTML and SVG files. Scripts and styles inherit their document's policy."""

COMMENTS_AND_INDENTATION: Final = re.compile(rb"^\s*(?://.*|/\*[\s\S]*?\*/)\n|^\s+", re.MULTILINE)
"""Matches whole-line comments and indentation, which are stripped to save a fifth of the size."""


class Page:
    """Serves the web UI's files, loading each on first request because most agents never need them.

    Asset URLs contain a version that changes whenever a file does. Browsers can therefore cache
    assets indefinitely, and a developer only has to reload the page.
    """

    def __init__(self) -> None:
        self._version = ""
        self._responses: dict[tuple[str, str, bool], Response] = {}

    def answer(self, call: RequestContext[Any, Any]) -> Response:
        """Return the requested asset, or `index.html` for any path outside `assets/`.

        Raises:
            ApiError: 404 if the asset does not exist.
        """
        if call.rest.startswith(MANUAL):
            return _manual_page(call.rest.removeprefix(MANUAL))
        version = _asset_version()
        if version != self._version:
            self._version = version
            self._responses.clear()
        requested_version, name = "", "index.html"
        if call.rest.startswith(ASSETS):
            requested_version, _, name = call.rest.removeprefix(ASSETS).rpartition("/")
        key = (name, requested_version, call.request.accepts_gzip)
        found = self._responses.get(key)
        if found is None:
            found = _read(name, version, is_immutable=requested_version == version, is_gzip=key[2])
            if requested_version in ("", version):
                self._responses[key] = found
        if call.request.headers.get("if-none-match") == found.headers["ETag"]:
            return Response(headers=found.headers, status=304)
        return found


def _manual_page(name: str) -> Response:
    """Return the Markdown source of a page, which `manual.js` renders, or one of its images.

    A page's address omits its folder, so that it stays valid if the page moves. The release notes,
    which have the upgrade steps, are a page too.
    """
    for directory in MANUAL_DIRECTORIES:
        files = {path.name: path for path in directory.rglob("*.md")}
        files |= {path.name: path for path in directory.parent.glob("CHANGELOG.md")}
        files |= {f"images/{path.name}": path for path in directory.glob("images/*")}
        if name in files and "web-ui.md" in files and files[name].suffix in MANUAL_TYPES:
            kind = {"Content-Type": MANUAL_TYPES[files[name].suffix]}
            return Response(files[name].read_bytes(), {**HEADERS, **DOCUMENT_HEADERS, **kind})
    raise ApiError(404, f"The manual page {name} is not installed")


def _asset_version() -> str:
    with os.scandir(FILES) as files:
        times = sorted((file.name, file.stat().st_mtime_ns) for file in files)
    return sha256(repr(times).encode()).hexdigest()[:16]


def _read(name: str, version: str, *, is_immutable: bool, is_gzip: bool) -> Response:
    # Match against the directory listing, so that request data never becomes a path.
    path = next((file for file in FILES.iterdir() if file.name == name), None)
    if path is None or path.suffix not in TYPES:
        raise ApiError(404, f"The web UI has no file {name}")
    body = path.read_bytes()
    headers = {**HEADERS, "Content-Type": TYPES[path.suffix]}
    if path.suffix in (".css", ".js"):
        body = COMMENTS_AND_INDENTATION.sub(b"", body)
    else:
        headers |= DOCUMENT_HEADERS
    if path.suffix == ".html":
        body = body.replace(b"/ui/assets/", f"/ui/assets/{version}/".encode())
    tag = f'W/"{sha256(body).hexdigest()[:16]}"'
    headers["ETag"] = tag
    if is_immutable:
        headers["Cache-Control"] = "max-age=31536000, immutable"
    if is_gzip:
        body = zlib.compress(body, level=9, wbits=GZIP)
        headers["Content-Encoding"] = "gzip"
    return Response(body, headers)
