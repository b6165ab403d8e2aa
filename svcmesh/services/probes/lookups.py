"""The addresses of host names for checks, however long the resolver takes.

getaddrinfo(3) waits for a silent name server as long as resolv.conf(5) says, and nothing ends it.
So each name is looked up by itself, and what the hosts file has needs no resolver. While the
resolver is silent a name has its last addresses: whether somebody answers there is for the check
to find out.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import ip_address
from math import inf
from pathlib import Path
from typing import Final, Generic, TypeVar

from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.lib.loop.callbacks import seen
from svcmesh.lib.loop.threads import in_thread

FRESH_S: Final = 5.0
"""How long an answer is used without asking again."""
PATIENCE_S: Final = 0.3
"""A new answer is waited for no longer when there is an older one ..."""
LAST_S: Final = 600.0
"""... of this age at most."""
NAMES_MAX: Final = 1024
"""Host names whose addresses are kept."""
AT_ONCE_MAX: Final = 128
"""Names that are looked up at the same time, on a thread each."""
HOSTS_FILE: Final = Path("/etc/hosts")

Addresses = list[str]
T = TypeVar("T")


class Lookups:
    """Looks host names up; its methods belong to the loop."""

    def __init__(self) -> None:
        self._listed = _Kept(lambda: in_thread(_read_hosts))
        self._names: dict[str, _Kept[Addresses]] = {}
        self._at_once = asyncio.Semaphore(AT_ONCE_MAX)

    def close(self) -> None:
        """Cancel all look-ups."""
        self._listed.close()
        for kept in self._names.values():
            kept.close()

    async def find(self, host: str) -> Addresses:
        """The addresses of a host, those of IPv4 first.

        Raises:
            OSError: There are none, or the resolver does not say.
            UnicodeError: This is no name.
        """
        listed = await self._listed.get()
        if found := listed.get(host.lower()):
            return found
        if host not in self._names:
            if len(self._names) >= NAMES_MAX:
                self._names = {name: kept for name, kept in self._names.items() if kept.is_asking}
            self._names[host] = _Kept(partial(self._ask, host))
        return await self._names[host].get()

    async def _ask(self, host: str) -> Addresses:
        async with self._at_once:
            return await in_thread(partial(_resolve, host))


class _Kept(Generic[T]):
    """An answer that is asked for again when it is old, and holds until there is a new one."""

    def __init__(self, ask: Callable[[], Awaitable[T]]) -> None:
        self._ask = ask
        self._asking: asyncio.Task[T] | None = None
        self._asked_at = self._answered_at = -inf
        self._last: T | None = None

    @property
    def is_asking(self) -> bool:
        """Whether a question is on its way."""
        return self._asking is not None and not self._asking.done()

    def close(self) -> None:
        """Cancel the question that is on its way."""
        if self._asking is not None:
            self._asking.cancel()

    async def get(self) -> T:
        """The answer; raises what asking raises, unless there is an older one."""
        now = asyncio.get_running_loop().time()
        if self._asking is None or (self._asking.done() and now >= self._asked_at + FRESH_S):
            self._asked_at = now
            self._asking = asyncio.create_task(self._refresh())
            self._asking.add_done_callback(seen)
        last = self._last if now < self._answered_at + LAST_S else None
        await asyncio.wait((self._asking,), timeout=None if last is None else PATIENCE_S)
        if last is not None and (not self._asking.done() or _is_silence(self._asking.exception())):
            return last
        return self._asking.result()

    async def _refresh(self) -> T:
        self._last = await self._ask()
        self._answered_at = asyncio.get_running_loop().time()
        return self._last


def _is_silence(error: BaseException | None) -> bool:
    """Whether a resolver has not answered, as opposed to: there is no such name."""
    return isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN


def _resolve(host: str) -> Addresses:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    # IPv4 first, as Go prefers it when it tries one after the other.
    found.sort(key=lambda info: info[0] != socket.AF_INET)
    return list(dict.fromkeys(str(info[4][0]) for info in found))


def _read_hosts() -> dict[str, Addresses]:
    """What the hosts file says (hosts(5)), by name in lower case."""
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
            known = listed.setdefault(name.lower(), [])
            known.insert(0 if is_v4 and known and ":" in known[0] else len(known), address)
    # Ours without anybody's help (RFC 6761, 6.3).
    return {"localhost": ["127.0.0.1", "::1"], **listed}
