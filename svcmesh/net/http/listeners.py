"""Where the HTTP API listens: TCP, TLS, and Unix sockets with owner and mode."""

import grp
import os
import pwd
import socket
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.http.limits import BACKLOG
from svcmesh.net.http.settings import UnixSocketSettings


class TcpAddress(Struct, frozen=True):
    """An IP address and a port, with TLS or without."""

    host: str
    port: int
    is_tls: bool = False

    def __str__(self) -> str:
        """Write it as Go does."""
        return join_host_port(self.host, self.port)


class UnixAddress(Struct, frozen=True):
    """A path in the file system."""

    path: Path

    def __str__(self) -> str:
        """Write it as configuration files do."""
        return f"unix://{self.path}"


Listen = TcpAddress | UnixAddress

_early: Final[dict[TcpAddress, socket.socket]] = {}
"""Where this process listens already, until its server starts."""


def listen_early(addresses: Sequence[Listen]) -> None:
    """Have clients wait from now on, rather than refuse them until the server starts.

    Where that fails it is tried again then, and whoever starts the server learns why.
    """
    for address in addresses:
        if isinstance(address, TcpAddress):
            with suppress(OSError):
                _early[address] = listening_tcp_socket(address, addresses)


def listening_tcp_socket(address: TcpAddress, others: Sequence[Listen]) -> socket.socket:
    """Make a socket for an address; `::` serves both families, unless one of `others` is IPv4.

    Raises:
        OSError: It cannot be bound.
    """
    if (early := _early.pop(address, None)) is not None:
        return early
    found = socket.getaddrinfo(
        address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    family, *_, place = found[0]
    is_dual = address.host == "::" and not any(
        isinstance(other, TcpAddress) and other.port == address.port and ":" not in other.host
        for other in others
    )
    return socket.create_server(place, family=family, backlog=BACKLOG, dualstack_ipv6=is_dual)


def listening_unix_socket(address: UnixAddress, config: UnixSocketSettings) -> socket.socket:
    """Make a socket in the file system, in place of one that an earlier run left.

    Raises:
        OSError: It cannot be made, or the path holds something else.
        ConfigError: Its owner or mode cannot be set.
    """
    path = address.path
    if path.exists() and stat.S_ISSOCK(path.stat().st_mode):
        path.unlink()
    made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        # Nobody else may connect before owner and mode are what they should be.
        mask = os.umask(0o177)
        try:
            made.bind(str(path))
        finally:
            os.umask(mask)
        _give(path, config)
    except (OSError, ConfigError):
        made.close()
        raise
    return made


def _give(path: Path, config: UnixSocketSettings) -> None:
    user = _id(config.user, "user", lambda name: pwd.getpwnam(name).pw_uid)
    group = _id(config.group, "group", lambda name: grp.getgrnam(name).gr_gid)
    try:
        if user >= 0 or group >= 0:
            os.chown(path, user, group)
        path.chmod(config.mode if config.mode is not None else 0o755)
    except OSError as error:
        raise ConfigError(f"unix_sockets: {path}: {error.strerror}") from error


def _id(name: str, what: str, find: Callable[[str], int]) -> int:
    """The number of a user or group, itself a number or a name; -1 for none."""
    if not name:
        return -1
    if name.isdecimal():
        return int(name)
    try:
        return find(name)
    except KeyError:
        raise ConfigError(f"unix_sockets.{what}: there is no {what} {name}") from None
