"""An HTTP request to a Consul server, and its wire encodings."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from svcmesh import USER_AGENT

COEXISTENCE_HEADER: Final = "X-Svcmesh-Guest"
"""Marks every request to Consul, so that two svcmesh agents never forward one in a loop."""
_OWN_HEADERS: Final = {COEXISTENCE_HEADER: "1", "User-Agent": USER_AGENT}


class ConsulRequest(Struct, frozen=True):
    """An HTTP request to send to a Consul server."""

    method: str
    target: str
    """The URL-escaped path and query string."""
    headers: Mapping[str, str] = {}
    body: bytes = b""
    waits_s: float = 0.0
    """How long the server may intentionally delay the response, as in a blocking query."""
    is_idempotent: bool = False
    """Whether the request is safe to repeat even though it is not a read."""

    @property
    def is_read(self) -> bool:
        return self.method in ("GET", "HEAD")

    @property
    def may_repeat(self) -> bool:
        """Whether the request can safely be sent to a second server."""
        return self.is_read or self.is_idempotent

    def fields(self, host: str) -> list[tuple[str, str]]:
        """Return the HTTP/2 header list. The request must not have a body."""
        return [
            (":method", self.method),
            (":scheme", "https"),
            (":authority", host),
            (":path", self.target),
            *((name.lower(), value) for name, value in {**_OWN_HEADERS, **self.headers}.items()),
        ]

    def pack(self, host: str) -> bytes:
        """Encode the request for HTTP/1.1."""
        fields = {"Host": host, **_OWN_HEADERS, **self.headers}
        if self.body or not self.is_read:
            fields["Content-Length"] = str(len(self.body))
        lines = [f"{self.method} {self.target} HTTP/1.1", *map(": ".join, fields.items()), "", ""]
        return "\r\n".join(lines).encode("latin-1", "replace") + self.body
