"""Host name resolution for health checks that tolerates a slow resolver.

getaddrinfo(3) waits for an unresponsive name server for as long as resolv.conf(5) specifies, and
cannot be canceled. Each name is therefore resolved in its own thread, and names in the hosts file
bypass the resolver. While the resolver is unresponsive, the last known addresses are used, and the
check itself determines whether they still work.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import ip_address
from math import inf
from pathlib import Path
from typing import Final

from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.lib.loop.tasks import detach
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread

FRESH_S: Final = 5.0
"""How long a lookup result is used before it is refreshed."""
REFRESH_WAIT_S: Final = 0.3
"""How long to wait for a refresh before falling back to a stale result."""
STALE_S_MAX: Final = 600.0
"""Maximum age of a stale result that can be used as a fallback."""
NAMES_MAX: Final = 1024
"""Maximum number of cached host names."""
CONCURRENT_LOOKUPS_MAX: Final = 128
"""Maximum number of concurrent lookups. Each uses a thread."""
HOSTS_FILE: Final = Path("/etc/hosts")

Addresses = list[str]


class Lookups:
    """A caching host name resolver. Use it only from the event loop's thread."""

    def __init__(self) -> None:
        self._listed = _CachedLookup(lambda: in_thread(_read_hosts))
        self._names: dict[str, _CachedLookup[Addresses]] = {}
        self._slots = asyncio.Semaphore(CONCURRENT_LOOKUPS_MAX)

    def close(self) -> None:
        """Cancel all pending lookups."""
        self._listed.close()
        for cached in self._names.values():
            cached.close()

    async def find(self, host: str) -> Addresses:
        """Return a host's IP addresses, IPv4 first.

        Raises:
            OSError: The name does not exist, or the resolver did not respond.
            UnicodeError: `host` is not a valid host name.
        """
        listed = await self._listed.get()
        if found := listed.get(host.lower().removesuffix(".")):
            return found
        if host not in self._names:
            if len(self._names) >= NAMES_MAX:
                self._names = {
                    name: cached for name, cached in self._names.items() if cached.is_refreshing
                }
            self._names[host] = _CachedLookup(partial(self._lookup, host))
        return await self._names[host].get()

    async def _lookup(self, host: str) -> Addresses:
        async with self._slots:
            return await in_thread(partial(_resolve, host))


class _CachedLookup[T]:
    """A cached lookup result that is refreshed when old, and served stale in the meantime."""

    def __init__(self, fetch: Callable[[], Awaitable[T]]) -> None:
        self._fetch = fetch
        self._task: asyncio.Task[T] | None = None
        self._started_at = self._succeeded_at = -inf
        self._last: T | None = None

    @property
    def is_refreshing(self) -> bool:
        return self._task is not None and not self._task.done()

    def close(self) -> None:
        """Cancel the refresh in progress, if any."""
        if self._task is not None:
            self._task.cancel()

    async def get(self) -> T:
        """Return the lookup result, refreshing it if it is older than `FRESH_S`.

        If the refresh is slow or fails temporarily, return a stale result if there is one. Other
        lookup errors are raised.
        """
        now = asyncio.get_running_loop().time()
        if self._task is None or (self._task.done() and now >= self._started_at + FRESH_S):
            self._started_at = now
            self._task = asyncio.create_task(self._refresh())
            detach(self._task)
        last = self._last if now < self._succeeded_at + STALE_S_MAX else None
        await asyncio.wait((self._task,), timeout=None if last is None else REFRESH_WAIT_S)
        if last is not None and (
            not self._task.done() or _is_temporary_failure(self._task.exception())
        ):
            return last
        return self._task.result()

    async def _refresh(self) -> T:
        self._last = await self._fetch()
        self._succeeded_at = asyncio.get_running_loop().time()
        return self._last


def _is_temporary_failure(error: BaseException | None) -> bool:
    """Return whether `error` is a temporary failure of the lookup rather than an unknown name."""
    if isinstance(error, socket.gaierror):
        return error.errno == socket.EAI_AGAIN
    return isinstance(error, ThreadLimitError)


def _resolve(host: str) -> Addresses:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return list(dict.fromkeys(str(info[4][0]) for info in found))


def _read_hosts() -> dict[str, Addresses]:
    """Return the addresses in the hosts file (hosts(5)), by lowercase host name."""
    listed: dict[str, Addresses] = {}
    try:
        lines = read_limited(HOSTS_FILE, SYSTEM_FILE).decode(errors="replace").splitlines()
    except OSError:
        lines = []
    for line in lines:
        address, *names = line.partition("#")[0].split() or [""]
        try:
            is_v4 = ip_address(address).version == 4
        except ValueError:
            continue
        for name in names:
            known = listed.setdefault(name.lower().removesuffix("."), [])
            known.insert(0 if is_v4 and known and ":" in known[0] else len(known), address)
    # `localhost` resolves even without an entry (RFC 6761, section 6.3).
    return {"localhost": ["127.0.0.1", "::1"], **listed}
