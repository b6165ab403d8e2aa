"""A request to Consul's servers."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

GUEST_HEADER: Final = "X-Svcmesh-Guest"
"""Of every request that a guest makes, or two could send each other the same one for ever."""


class ConsulRequest(Struct, frozen=True):
    """A request as it is sent."""

    method: str
    target: str
    """Path and query, escaped."""
    headers: Mapping[str, str] = {}
    body: bytes = b""
    waits_s: float = 0.0
    """How long the answer may take on purpose."""
    is_harmless: bool = False
    """Whether it can be done twice although it is no read."""

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return self.method in ("GET", "HEAD")

    @property
    def may_repeat(self) -> bool:
        """Whether another server can be asked that as well."""
        return self.is_read or self.is_harmless

    def fields(self, host: str) -> list[tuple[str, str]]:
        """As HTTP/2 has it; for one without a body."""
        return [
            (":method", self.method),
            (":scheme", "https"),
            (":authority", host),
            (":path", self.target),
            *((name.lower(), value) for name, value in {GUEST_HEADER: "1", **self.headers}.items()),
        ]

    def pack(self, host: str) -> bytes:
        """As it is written to a connection of HTTP/1.1."""
        fields = {"Host": host, GUEST_HEADER: "1", **self.headers}
        if self.body or not self.is_read:
            fields["Content-Length"] = str(len(self.body))
        lines = [f"{self.method} {self.target} HTTP/1.1", *map(": ".join, fields.items()), "", ""]
        return "\r\n".join(lines).encode("latin-1", "replace") + self.body
