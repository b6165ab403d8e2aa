"""Settings of the HTTP server."""

from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network

from msgspec import Struct


class GuardSettings(Struct, frozen=True, kw_only=True):
    """The rules of a `RequestGuard`."""

    blocked_prefixes: tuple[str, ...] = ()
    """Requests for paths with one of these prefixes get status 403."""
    write_networks: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks from which writes are accepted. Empty means all."""
    response_headers: Mapping[str, str] = {}
    allowed_hosts: tuple[str, ...] = ()
    """Additional `Host` values that are accepted over loopback. `*` accepts any."""
    allowed_domains: tuple[str, ...] = ()
    """`Host` values under these domains are also accepted over loopback."""


class UnixSocketSettings(Struct, frozen=True, kw_only=True):
    """Ownership and permissions of Unix sockets."""

    user: str = ""
    """A name or numeric ID. Empty means that of the process; likewise for `group`."""
    group: str = ""
    mode: int | None = None
    """None means 0o755."""
