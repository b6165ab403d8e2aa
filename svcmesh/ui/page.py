"""Serves the files of the web page. Any other path below `/ui/` is a place in it."""

import os
import re
import zlib
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from svcmesh.net.http.encoding import BASE_HEADERS, GZIP
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.routing import RequestContext

FILES: Final = Path(__file__).parent / "files"
ASSETS: Final = "assets/"
"""Where its files are, as those of Consul's page: no data center's page has this name."""

TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}

POLICY: Final = "; ".join([
    "default-src 'none'",
    *(f"{kind}-src 'self'" for kind in ("script", "style", "img", "connect")),
    *(f"{what} 'none'" for what in ("base-uri", "form-action", "frame-ancestors")),
    # No text becomes HTML: the browser itself refuses `innerHTML` and its kin.
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
])  # fmt: skip

HEADERS: Final = {
    **BASE_HEADERS,
    "Cache-Control": "no-cache",  # to be asked for again, which the ETag answers
    "X-Content-Type-Options": "nosniff",
}
OF_DOCUMENTS: Final = {"Content-Security-Policy": POLICY, "Referrer-Policy": "no-referrer"}
"""Scripts and styles are under the policy of the page that they are in."""

ASIDE: Final = re.compile(rb"^\s*(?://.*|/\*[\s\S]*?\*/)\n|^\s+", re.MULTILINE)
"""What is there for readers of the source, a fifth of what a browser would get: comments that have
lines of their own, and indentation."""


class Page:
    """Reads each file when it is asked for the first time: most agents are never looked at.

    The page names its files below an edition, which changes with them: a browser keeps them and
    asks only for what it shows. Whoever works on the page only reloads it.
    """

    def __init__(self) -> None:
        self._edition = ""
        self._answers: dict[tuple[str, str, bool], Response] = {}

    def answer(self, call: RequestContext[Any]) -> Response:
        """One file.

        Raises:
            ApiError: 404, there is none of this name.
        """
        edition = _edition()
        if edition != self._edition:
            self._edition = edition
            self._answers.clear()
        asked, name = "", "index.html"
        if call.rest.startswith(ASSETS):
            asked, _, name = call.rest.removeprefix(ASSETS).rpartition("/")
        key = (name, asked, call.request.takes_gzip)
        found = self._answers.get(key)
        if found is None:
            found = _read(name, edition, is_kept=asked == edition, is_gzip=key[2])
            if asked in ("", edition):
                self._answers[key] = found
        if call.request.headers.get("if-none-match") == found.headers["ETag"]:
            return Response(headers=found.headers, status=304)
        return found


def _edition() -> str:
    with os.scandir(FILES) as files:
        times = sorted((file.name, file.stat().st_mtime_ns) for file in files)
    return sha256(repr(times).encode()).hexdigest()[:16]


def _read(name: str, edition: str, *, is_kept: bool, is_gzip: bool) -> Response:
    # By name among those that are there: what is asked for never becomes a path.
    path = next((one for one in FILES.iterdir() if one.name == name), None)
    if path is None or path.suffix not in TYPES:
        raise ApiError(404, f"The web page has no file {name}")
    body = path.read_bytes()
    headers = {**HEADERS, "Content-Type": TYPES[path.suffix]}
    if path.suffix in (".css", ".js"):
        body = ASIDE.sub(b"", body)
    else:
        headers |= OF_DOCUMENTS
    if path.suffix == ".html":
        body = body.replace(b"/ui/assets/", f"/ui/assets/{edition}/".encode())
    tag = f'W/"{sha256(body).hexdigest()[:16]}"'
    headers["ETag"] = tag
    if is_kept:
        headers["Cache-Control"] = "max-age=31536000, immutable"
    if is_gzip:
        body = zlib.compress(body, level=9, wbits=GZIP)
        headers["Content-Encoding"] = "gzip"
    return Response(body, headers)
