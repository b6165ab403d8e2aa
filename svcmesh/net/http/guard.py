"""What is closed of the HTTP API: endpoints, writes from strange networks and strange web pages.

Consul's `http_config`, with its statuses and texts, and two rules of our own (`check_origin`,
`check_host`).
"""

import platform
from collections.abc import Collection, Mapping
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.net.http.messages import ApiError
from svcmesh.net.http.settings import GuardSettings

READING_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
JSON: Final = "application/json"
ALLOW_ORIGIN: Final = "access-control-allow-origin"
LOCALHOST: Final = "localhost"
LOOPBACK: Final = ("127.", "::1")
"""How addresses of clients on this machine begin."""
ANY: Final = "*"
HOST_SHOWN_MAX: Final = 100
HOSTS_FILE: Final = Path("/etc/hosts")
KNOWN_HOSTS_MAX: Final = 1024


class RequestGuard:
    """Judges requests by a configuration that does not change."""

    def __init__(self, settings: GuardSettings, *, hosts: Collection[str] = ()) -> None:
        """`hosts` are the names of this machine, as `names_of_host` returns them."""
        self._hosts = frozenset(one.lower() for one in (LOCALHOST, *hosts, *settings.allowed_hosts))
        self._endings = tuple(
            f".{one.strip('.').lower()}" for one in settings.allowed_domains if one
        )
        self.known_hosts: set[bytes] = set()
        """Values of `Host` that were let in."""
        self._blocked = settings.blocked_prefixes
        self._writers = settings.write_networks
        self.is_open = not self._blocked and not self._writers
        """Whether everybody may do everything."""
        self.headers: Mapping[str, str] = settings.response_headers
        """For every answer."""
        self._is_shared = any(name.lower() == ALLOW_ORIGIN for name in self.headers)

    def check_request(
        self, method: str, path: str, client: str, headers: Mapping[str, str]
    ) -> None:
        """Let a request pass if all rules do: `check`, `check_host` and `check_origin`.

        Raises:
            ApiError: One does not.
        """
        if not self.is_open:
            self.check(method, path, client)
        if client.startswith(LOOPBACK):
            host = headers.get("host", "")
            if host.encode() not in self.known_hosts:
                self.check_host(host)
        if method == "POST":
            self.check_origin(method, headers)

    def check(self, method: str, path: str, client: str | None) -> None:
        """Let a request to an existing endpoint pass; `path` is decoded, `client` an IP address.

        Raises:
            ApiError: It is closed to this client.
        """
        if self._blocked and path.startswith(self._blocked):
            raise ApiError(403, "Endpoint is blocked by agent configuration")
        if self._writers and method not in READING_METHODS and not self._may_write(client):
            raise ApiError(403, "Access is restricted")

    def check_origin(self, method: str, headers: Mapping[str, str]) -> None:
        """Refuse what a web page of another origin has a browser send without asking us first.

        That is a POST with a body of a type that forms have; for all else that writes a browser
        asks by OPTIONS, and is not answered what it needs. Differs from Consul, which lets any
        page that somebody on the agent's host looks at store queries and install gossip keys.

        Raises:
            ApiError: It is one. With a `response_headers` that opens the API to others, none is.
        """
        if method != "POST" or self._is_shared or "origin" not in headers:
            return
        is_asked_for = headers.get("content-type", "").partition(";")[0].strip().lower() == JSON
        is_own = headers["origin"].partition("://")[2].lower() == headers.get("host", "").lower()
        if not (is_own or is_asked_for):
            raise ApiError(403, "Requests of web pages of another origin are refused")

    def check_host(self, host: str) -> None:
        """Refuse what a browser on this machine sends to the agent by a name of somebody's page.

        Such a name is made to lead to 127.0.0.1 after the page was loaded, and what it reads is
        then of its own origin (DNS rebinding).

        Raises:
            ApiError: 403: `host` is no name by which we are called over loopback.
        """
        if not self._is_own_name(host):
            shown = "".join(char if char.isprintable() else "?" for char in host[:HOST_SHOWN_MAX])
            raise ApiError(
                403,
                f'The agent is not called "{shown}": over loopback it takes addresses, localhost '
                "and names of this host. Put others into http_config.allowed_hosts",
            )
        if len(self.known_hosts) < KNOWN_HOSTS_MAX:
            self.known_hosts.add(host.encode())

    def _is_own_name(self, host: str) -> bool:
        if not host or ANY in self._hosts:
            return True
        try:
            name = (urlsplit(f"//{host}").hostname or "").rstrip(".")
        except ValueError:
            return False
        return name in self._hosts or name.endswith(self._endings) or _is_address(name)

    def _may_write(self, client: str | None) -> bool:
        # Who comes by a Unix socket has no address, and is in no network.
        if not client:
            return False
        address = ip_address(client.partition("%")[0])
        if isinstance(address, IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        return any(address in one for one in self._writers if one.version == address.version)


def names_of_host(hosts_file: Path = HOSTS_FILE) -> set[str]:
    """What this machine is called, by itself and by its table of hosts."""
    own = platform.node()
    names = {own}
    try:
        lines = read_limited(hosts_file, SYSTEM_FILE).decode(errors="replace").splitlines()
    except OSError:
        return names
    for line in lines:
        address, *of_address = line.partition("#")[0].split() or [""]
        if address.startswith(LOOPBACK) or own in of_address:
            names.update(of_address)
    return names


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
