"""An HTTP request to a Consul server, and its wire encodings."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from svcmesh import USER_AGENT
from svcmesh.lib.phrases import replace_unprintable

COEXISTENCE_HEADER: Final = "X-Svcmesh-Guest"
"""Marks every request to Consul, so that two svcmesh agents never forward one in a loop."""


def addressed_to(datacenter: str) -> str:
    """Return the value of `COEXISTENCE_HEADER` for a request from outside `datacenter`.

    A svcmesh agent of that datacenter serves such a request, because the sender needs the
    datacenter's data and not a Consul server. Any other value gets status 421.
    """
    return f"dc={datacenter}"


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
    remote_datacenter: str = ""
    """The recipient's datacenter in lowercase, or empty if it is the sender's own."""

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
            *((name.lower(), value) for name, value in self._wire_headers().items()),
        ]

    def pack(self, host: str) -> bytes:
        """Encode the request for HTTP/1.1."""
        fields = {"Host": host, **self._wire_headers()}
        if self.body or not self.is_read:
            fields["Content-Length"] = str(len(self.body))
        lines = [f"{self.method} {self.target} HTTP/1.1", *map(": ".join, fields.items()), "", ""]
        return "\r\n".join(lines).encode("latin-1", "replace") + self.body

    def _wire_headers(self) -> dict[str, str]:
        # A token from a URL or a registration can contain a line break, which would end the header.
        given = {name: replace_unprintable(text, keep="\t") for name, text in self.headers.items()}
        marker = addressed_to(self.remote_datacenter) if self.remote_datacenter else "1"
        return {COEXISTENCE_HEADER: marker, "User-Agent": USER_AGENT, **given}
