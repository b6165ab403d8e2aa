"""HTTP API restrictions: blocked endpoints, allowed write networks and browser protections.

This implements Consul's `http_config` with the same statuses and messages, and adds CSRF and DNS
rebinding protection (`check_origin` and `check_host`).
"""

import platform
from collections.abc import Collection, Mapping
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.net.addresses import is_ip_address
from svcmesh.net.http.messages import ApiError
from svcmesh.net.http.settings import GuardSettings

READING_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
JSON: Final = "application/json"
ALLOW_ORIGIN: Final = "access-control-allow-origin"
LOCALHOST: Final = "localhost"
LOOPBACK: Final = ("127.", "::1")
"""Prefixes of loopback client addresses."""
ANY: Final = "*"
HOST_SHOWN_MAX: Final = 100
HOSTS_FILE: Final = Path("/etc/hosts")
KNOWN_HOSTS_MAX: Final = 1024
HOST_CHARS_MAX: Final = 260
"""The longest DNS name, with a port."""


class RequestGuard:
    """Rejects HTTP requests that violate the `http_config` restrictions or browser checks."""

    def __init__(self, settings: GuardSettings, *, hosts: Collection[str]) -> None:
        """`hosts` are this machine's host names, as returned by `local_host_names`."""
        self._hosts = frozenset(
            name.lower() for name in (LOCALHOST, *hosts, *settings.allowed_hosts)
        )
        self._domain_suffixes = tuple(
            f".{domain.strip('.').lower()}" for domain in settings.allowed_domains if domain
        )
        self.known_hosts: set[bytes] = set()
        """`Host` header values that have already passed `check_host`."""
        self._blocked = settings.blocked_prefixes
        self._writers = settings.write_networks
        self.is_unrestricted = not self._blocked and not self._writers
        """Whether no endpoints are blocked and writes are allowed from any network."""
        self.headers: Mapping[str, str] = settings.response_headers
        """Headers added to every response."""
        self._allows_cors = any(name.lower() == ALLOW_ORIGIN for name in self.headers)

    def check_request(
        self, method: str, path: str, client: str, headers: Mapping[str, str]
    ) -> None:
        """Apply the endpoint, write network, Host and Origin checks to a request.

        The Host check applies only to loopback clients, and the Origin check only to POST.

        Raises:
            ApiError: 403 if a check fails.
        """
        if not self.is_unrestricted:
            self.check(method, path, client)
        if client.startswith(LOOPBACK):
            host = headers.get("host", "")
            if host.encode() not in self.known_hosts:
                self.check_host(host)
        if method == "POST":
            self.check_origin(method, headers)

    def check(self, method: str, path: str, client: str | None) -> None:
        """Check a request against the blocked endpoints and the allowed write networks.

        `path` is the decoded path, and `client` is the client's IP address.

        Raises:
            ApiError: 403 if the endpoint is blocked or the client is not allowed to write.
        """
        if self._blocked and path.startswith(self._blocked):
            raise ApiError(403, "Endpoint is blocked by agent configuration")
        if self._writers and method not in READING_METHODS and not self._may_write(client):
            raise ApiError(403, "Access is restricted")

    def check_origin(self, method: str, headers: Mapping[str, str]) -> None:
        """Reject cross-origin POST requests that browsers send without a CORS preflight.

        Those are POSTs with a form content type. All other writes need a preflight, which fails.
        Differs from Consul, where any page opened on the agent's host can create prepared queries
        and install gossip keys. The check is off if `response_headers` enables CORS.

        Raises:
            ApiError: 403 for a cross-origin POST whose content type is not JSON.
        """
        if method != "POST" or self._allows_cors or "origin" not in headers:
            return
        needs_preflight = headers.get("content-type", "").partition(";")[0].strip().lower() == JSON
        is_same_origin = (
            headers["origin"].partition("://")[2].lower() == headers.get("host", "").lower()
        )
        if not (is_same_origin or needs_preflight):
            raise ApiError(403, "Cross-origin requests from web pages are not allowed")

    def check_host(self, host: str) -> None:
        """Check the Host header of a loopback request, to prevent DNS rebinding attacks.

        In such an attack, a web page's domain is repointed to 127.0.0.1 after the page has loaded,
        so the browser treats the agent's API as the page's own origin.

        Raises:
            ApiError: 403 unless `host` is empty, an IP address, a local name or an allowed name.
        """
        if not self._is_own_name(host):
            shown = "".join(char if char.isprintable() else "?" for char in host[:HOST_SHOWN_MAX])
            raise ApiError(
                403,
                f'Host "{shown}" is not allowed: over loopback, the agent accepts IP addresses, '
                "localhost and this host's names. Add other names to http_config.allowed_hosts",
            )
        if len(self.known_hosts) < KNOWN_HOSTS_MAX and len(host) <= HOST_CHARS_MAX:
            self.known_hosts.add(host.encode())

    def _is_own_name(self, host: str) -> bool:
        if not host or ANY in self._hosts:
            return True
        if len(host) > HOST_CHARS_MAX:
            return False  # `urlsplit` would keep the long text in its cache.
        try:
            name = (urlsplit(f"//{host}").hostname or "").rstrip(".")
        except ValueError:
            return False
        return name in self._hosts or name.endswith(self._domain_suffixes) or is_ip_address(name)

    def _may_write(self, client: str | None) -> bool:
        # A Unix socket client has no address, so it is not in any allowed network.
        if not client:
            return False
        address = ip_address(client.partition("%")[0])
        if isinstance(address, IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        return any(
            address in network for network in self._writers if network.version == address.version
        )


def local_host_names(hosts_file: Path = HOSTS_FILE) -> set[str]:
    """Return this machine's host name, plus its aliases and loopback names in the hosts file."""
    hostname = platform.node()
    names = {hostname}
    try:
        lines = read_limited(hosts_file, SYSTEM_FILE).decode(errors="replace").splitlines()
    except OSError:
        return names
    for line in lines:
        address, *aliases = line.partition("#")[0].split() or [""]
        if address.startswith(LOOPBACK) or hostname in aliases:
            names.update(aliases)
    return names
