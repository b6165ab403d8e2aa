"""Reads an HAProxy configuration, and decides which changes to its servers need a reload.

HAProxy accepts `add server` in many backends in which the new server then behaves differently than
after a reload. For example, it gets no dynamic cookie, and another place in a hash ring. This
module therefore lists what is known to work, and requires a reload for everything else.
"""

import re
from collections import defaultdict
from itertools import pairwise
from typing import Final

from msgspec import Struct

from dnsserver.wire.addresses import normalize_address
from svcmesh.errors import SvcmeshError

BACKEND_SECTIONS: Final = frozenset({"backend", "listen"})
OTHER_SECTIONS: Final = frozenset({
    "acme", "cache", "crt-store", "fcgi-app", "frontend", "global", "http-errors", "log-forward",
    "mailers", "peers", "program", "resolvers", "ring", "traces", "userlist",
})  # fmt: skip

_ADDABLE_SETTING: Final = re.compile(
    r"(no )?(balance (roundrobin|leastconn)|option (?!external-check)\S+"
    r"|(http|tcp)-check (?!connect)\S+|(http|tcp)-(request|response|after-response|error|reuse)"
    r"|acl|backlog|bind|capture|compression|default_backend|description|error\S+|log\S*|maxconn"
    r"|mode|monitor\S*|redirect|retries|retry-on|stats|timeout|unique-id-\S+|use_backend)( .*)?"
)
"""The lines of a backend or of `defaults` that apply to added servers as to all others."""
_ADDABLE_OPTION: Final = re.compile(r"check|disabled|(fast|down)?inter|rise|fall|port|\d+[a-z]*")
"""The server options, and their values, that work the same way in `add server`."""
_RELOAD_OPTIONS: Final = frozenset({"agent-check", "on-marked-down", "on-marked-up", "weight"})
"""Options with which a server's state or weight cannot be set safely.

An agent check can undo the change, and `on-marked-*` closes connections. `weight` is among the
options only if it is inherited or repeated.
"""
_STATE_FILE: Final = "load-server-state-from-file"
_WORD: Final = re.compile(r"[A-Za-z0-9_.:,/@%+=()\[\]-]+")
"""The characters allowed in a command argument. None can end a command or start another."""


class HaproxyError(SvcmeshError):
    """A change cannot be applied through the admin socket, so HAProxy must be reloaded."""


class Server(Struct, frozen=True):
    """A `server` line, without its name."""

    address: str
    options: tuple[str, ...]
    """All but `weight`, the only one that can change at run time."""
    weight: int = 1

    @property
    def ip_and_port(self) -> tuple[str, str] | None:
        """None for other kinds of address, such as a host name, which only a reload resolves."""
        host, _, port = self.address.rpartition(":")
        ip = normalize_address(host.strip("[]"))
        return (ip, port) if ip and port.isdigit() else None


class HaproxyConfig:
    """An HAProxy configuration without its comment lines. Servers are named `BACKEND/NAME`."""

    def __init__(self, text: str) -> None:
        """Parse `text`. Raise `HaproxyError` if a server line is not safe to send as a command."""
        self.servers: dict[str, Server] = {}
        self.other_lines: list[str] = []
        self._settings = defaultdict[str, list[list[str]]](list)
        """The words of each backend's other lines. Those of all `defaults` are under ""."""
        section = None
        for line in text.splitlines():
            words = line.partition("#")[0].split()
            if not words:
                continue
            if words[0] == "server" and section:
                self._add_server(section, words)
                continue
            # Keep the line unchanged, because `#` and spaces are significant inside quotes.
            self.other_lines.append(line)
            if words[0] in BACKEND_SECTIONS and len(words) > 1:
                section = words[1]
            elif words[0] == "defaults":
                section = ""
            elif words[0] in OTHER_SECTIONS:
                section = None
            elif section is not None:
                self._settings[section].append(words)

    def obstacle_to_adding(self, name: str) -> str:
        """Return the setting that rules out adding or moving a server at run time, or ""."""
        server = self.servers[name]
        if server.ip_and_port is None:
            return server.address
        for words in self._settings_of(name):
            if not _ADDABLE_SETTING.fullmatch(" ".join(words)):
                # The arguments of other settings can be secret, and the result is logged.
                return " ".join(words[: 2 if words[0] in ("balance", "option") else 1])
        return next((word for word in server.options if not _ADDABLE_OPTION.fullmatch(word)), "")

    def obstacle_to_changing(self, name: str) -> str:
        """Return the option that rules out setting a server's state or weight, or ""."""
        settings = self._settings_of(name)
        # A run-time change would survive the next reload, and override the rendered file.
        if any(words[0] == _STATE_FILE and words[1:] != ["none"] for words in settings):
            return _STATE_FILE
        inherited = (words for words in settings if words[0] == "default-server")
        options = set(self.servers[name].options).union(*inherited)
        return min(options & _RELOAD_OPTIONS, default="")

    def _settings_of(self, name: str) -> list[list[str]]:
        return self._settings[""] + self._settings[name.partition("/")[0]]

    def _add_server(self, backend: str, words: list[str]) -> None:
        if len(words) < 3 or not all(_WORD.fullmatch(word) for word in (backend, *words)):
            raise HaproxyError(f"cannot apply this line through the socket: {' '.join(words)}")
        name = f"{backend}/{words[1]}"
        if name in self.servers:
            raise HaproxyError(f"several servers are named {name}")
        self.servers[name] = _server(words[2], words[3:])


def _server(address: str, options: list[str]) -> Server:
    for position, (option, value) in enumerate(pairwise(options)):
        if option == "weight" and value.isdigit() and options.count(option) == 1:
            return Server(address, (*options[:position], *options[position + 2 :]), int(value))
    return Server(address, tuple(options))
