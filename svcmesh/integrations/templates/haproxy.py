"""Bringing a running HAProxy to a new configuration by its admin socket, without a reload.

That works when nothing but `server` lines differs. A reload makes new processes, which forget what
they know of their servers; and each connection that goes on keeps an old one alive.
"""

import asyncio
import logging
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError

logger = logging.getLogger("svcmesh.template")

ANSWER_S: Final = 5.0
DRAIN_S: Final = 5.0
"""A server that goes may finish what is under way for so long; then its connections are ended.

It is not deleted sooner even when it has none: a request that could not connect tries again after a
second, and HAProxy 2.6.12 crashes when its server has been deleted meanwhile."""
DRAIN_PAUSE_S: Final = 0.5
DRAINED_S_MAX: Final = 10.0
"""How long whoever is to end waits for all of them."""
ANSWER_BYTES_MAX: Final = 64 * 1024
NOT_LEAVING: Final = ("Server deleted.", "No such", "Only servers in maintenance mode")
"""Answers that end the attempts: it has gone, or a reload has brought it back."""

SECTIONS: Final = frozenset({"global", "defaults", "frontend", "backend", "listen"})
_WORD: Final = re.compile(r"[A-Za-z0-9_.:,/@%+=()\[\]-]+")
"""What may stand in a command: nothing that ends it, or begins another."""


class HaproxyError(SvcmeshError):
    """It has to be reloaded; the text says why."""


class RefusedError(HaproxyError):
    """It does not do what it was told."""


class Server(Struct, frozen=True):
    """A `server` line, without its name."""

    address: str
    options: tuple[str, ...]


Servers = Mapping[str, Server]
"""By `BACKEND/NAME`."""


class Leaving(Struct):
    """A server that gets no new requests."""

    server: Server
    ends_at: float
    """When it is to be deleted, by the loop's clock."""
    is_shut: bool = False
    """Whether its connections were ended."""


class RunningHaproxy:
    """The HAProxy behind one admin socket."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self._leaving: dict[str, Leaving] = {}
        """Servers that get no new requests, and go when the last one has been answered."""
        self._draining: asyncio.Task[None] | None = None
        self._talk = asyncio.Lock()
        """Held while what is said belongs together."""

    async def drained(self) -> None:
        """Return when all servers that were to go have gone, or HAProxy does not let them."""
        if self._draining is not None:
            await asyncio.wait([self._draining], timeout=DRAINED_S_MAX)

    async def apply(self, old: str, new: str) -> None:
        """Change it from one configuration to another.

        Raises:
            HaproxyError: It has to be reloaded, since it cannot be asked, has refused something, or
                more than servers differs. Some of the changes may have been made.
        """
        before, rest_before = read_servers(old)
        after, rest_after = read_servers(new)
        if rest_before != rest_after:
            raise HaproxyError("more than its servers has changed")
        if any(line.split()[0] == "default-server" for line in rest_after):
            raise HaproxyError("new servers would not have what default-server says")
        async with self._talk:
            # One that comes back while it leaves is used again at once, and not when it has gone.
            there = {name: one.server for name, one in self._leaving.items()} | dict(before)
            if any(after[name].options != there[name].options for name in after.keys() & there):
                raise HaproxyError("options of a server have changed")
            refusals = []
            # Those that come first: there is always one to use.
            for name in (*after, *(name for name in before if name not in after)):
                try:
                    await self._bring(name, there.get(name), after.get(name))
                except RefusedError as error:
                    refusals.append(error)
            if refusals:
                raise refusals[0]

    async def _bring(self, name: str, old: Server | None, new: Server | None) -> None:
        """Bring one server from an old state to a new one; None: it is not there."""
        if new is None:
            assert old is not None
            await self._remove(name, old)
        elif old is None:
            await self._add(name, new)
        else:
            if new.address != old.address:
                address, _, port = new.address.rpartition(":")
                await self._say(f"set server {name} addr {address} port {port}", "change")
            if self._leaving.pop(name, None) is not None:
                await self._enable(name, new)

    async def _add(self, name: str, server: Server) -> None:
        words = " ".join((server.address, *server.options))
        await self._say(f"add server {name} {words}", "New server registered.")
        if "check" in server.options:
            await self._say(f"enable health {name}")
        await self._enable(name, server)

    async def _enable(self, name: str, server: Server) -> None:
        if "disabled" not in server.options:
            await self._say(f"set server {name} state ready")

    async def _remove(self, name: str, server: Server) -> None:
        await self._say(f"set server {name} state maint")
        self._leaving[name] = Leaving(server, asyncio.get_running_loop().time() + DRAIN_S)
        if self._draining is None:
            self._draining = asyncio.create_task(self._drain())

    async def _drain(self) -> None:
        """Delete servers when their time has come."""
        clock = asyncio.get_running_loop().time
        while self._leaving:
            await asyncio.sleep(DRAIN_PAUSE_S)
            for name, one in [*self._leaving.items()]:
                if one.ends_at > clock():
                    continue
                async with self._talk:
                    # It may have come back while we waited.
                    if self._leaving.get(name) is one and await self._is_gone(name, one):
                        del self._leaving[name]
        self._draining = None

    async def _is_gone(self, name: str, leaving: Leaving) -> bool:
        """Try to delete a server; it stays for as long as it has connections to a dead host."""
        try:
            if (await self._ask(f"del server {name}")).startswith(NOT_LEAVING):
                return True
            if not leaving.is_shut:
                leaving.is_shut = True
                await self._ask(f"shutdown sessions server {name}")
        except HaproxyError as error:
            logger.debug("%s: %s", name, error)
        return False

    async def _say(self, command: str, expected: str = "") -> None:
        """Give a command, and look for a word in its answer; none: it has no answer."""
        answer = await self._ask(command)
        if expected not in answer or bool(answer) != bool(expected):
            raise RefusedError(f"{command}: {answer}")

    async def _ask(self, command: str) -> str:
        try:
            async with asyncio.timeout(ANSWER_S):
                reader, writer = await asyncio.open_unix_connection(self._socket)
                try:
                    writer.write(f"{command}\n".encode())
                    return (await reader.read(ANSWER_BYTES_MAX)).decode(errors="replace").strip()
                finally:
                    writer.close()
        except OSError as error:
            raise HaproxyError(f"{self._socket}: {error.strerror or 'no answer'}") from error


def read_servers(text: str) -> tuple[Servers, list[str]]:
    """The servers of a configuration, and all its other lines.

    Raises:
        HaproxyError: A server has something that no command may have.
    """
    servers: dict[str, Server] = {}
    rest: list[str] = []
    section = ""
    for line in text.splitlines():
        words = line.partition("#")[0].split()
        if not words:
            continue
        if words[0] in SECTIONS:
            section = words[1] if len(words) > 1 else ""
        if words[0] != "server":
            # As it is: between quotes, # and spaces mean something.
            rest.append(line)
            continue
        if len(words) < 3 or not all(_WORD.fullmatch(word) for word in (section, *words)):
            raise HaproxyError(f"no command can say this line: {line.strip()}")
        servers[f"{section}/{words[1]}"] = Server(words[2], tuple(words[3:]))
    return servers, rest
