"""Listening sockets that outlive the agent's process, so that clients wait during a restart.

While no process reads a socket, the kernel queues its queries and connections. The next process
inherits the sockets in one of two ways:

- systemd keeps a copy of each (`FileDescriptorStoreMax=`), until the unit stops. Unlike a socket
  unit, this leaves the addresses in the agent's configuration.
- An agent that restarts in place leaves them open across `exec`.

If the agent cannot start, an open socket is worse than a closed one, because a resolver waits for
its timeout before it tries its next server. So each start that inherits sockets leaves a *marker*
with systemd until it has succeeded. The last permitted attempt takes the sockets back from systemd,
and they close with that process, however it fails. A failure before `inherit` cannot be counted, so
the unit retries only the exit status that the agent uses afterward (`RETRY_STATUS`).
systemd also retries after an early signal, a timeout, status 0 or its own result `resources`. The
sockets then stay open until the unit is stopped.

systemd returns sockets only to the process that it starts. An agent behind a wrapper stores none.
"""

import os
import socket
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import Final

from svcmesh.lib.service_manager import Notification, is_main_process, is_managed, send_notification
from svcmesh.lib.system import unix_socket

FAILED_STARTS_MAX: Final = 3
"""The sockets close after this many failed starts in a row."""

NOTIFY_TIMEOUT_S: Final = 1.0

EXEC_VARIABLE: Final = "SVCMESH_KEPT_SOCKETS"
"""Passes sockets across `exec`, as `PID:FD=NAME:FD=NAME...`."""

_FIRST_FD: Final = 3
"""systemd passes descriptors with consecutive numbers, starting with this one."""
_MARKER: Final = "unfinished-start"


def socket_name(kind: socket.SocketKind, host: str, port: int, *, is_dual: bool) -> str:
    """Return the name under which an IP socket is kept. systemd allows no colon in it.

    The next release must use the same names, or an upgrade would close the sockets.
    """
    transport = "udp" if kind == socket.SOCK_DGRAM else "tcp"
    return f"{transport}-{host.replace(':', '_')}-{port}{'-dual' if is_dual else ''}"


class KeptSockets:
    """Holds the listening sockets of this process by name. Its servers use duplicates of them.

    Nothing is kept until `keep_only` is called, so an agent inside another program is unaffected.
    """

    def __init__(self) -> None:
        self._wanted: set[str] = set()
        """The names of the sockets to keep that no server has taken yet."""
        self._held: dict[str, socket.socket] = {}

    def inherit(self) -> None:
        """Adopt the sockets of the previous process, and count this attempt to start."""
        attempt = 1
        for fd, name in _passed_descriptors():
            try:
                sock = socket.socket(fileno=fd)
            except OSError:
                continue  # It is not a socket, so it was not stored by an agent.
            if name == _MARKER:
                attempt += 1
                sock.close()
            else:
                sock.set_inheritable(False)
                self._held[name] = sock
        if not (self._held and is_main_process()):
            return
        if attempt < FAILED_STARTS_MAX:
            # Only a descriptor can be stored, so the marker is a socket without an address.
            with unix_socket(socket.SOCK_DGRAM) as marker:
                _try_to_send(_storing(_MARKER, marker))
        else:
            for name in (*self._held, _MARKER):
                _try_to_send(_removing(name))

    def keep_only(self, names: Collection[str]) -> None:
        """Keep the sockets with these names from now on, and discard all others."""
        self._wanted = set(names)
        for name in self._held.keys() - self._wanted:
            self.discard(name)

    def discard(self, name: str) -> None:
        """Close a socket and the service manager's copy of it, if the socket is held."""
        if (sock := self._held.pop(name, None)) is not None:
            sock.close()
            _try_to_send(_removing(name))

    def hold(self, name: str, bind: Callable[[], socket.socket]) -> None:
        """Call `bind` if the socket is to be kept, and has not been inherited or bound before."""
        if name in self._wanted and name not in self._held:
            self._held[name] = bind()

    def take(self, name: str, bind: Callable[[], socket.socket]) -> socket.socket:
        """Return the held socket, or else the result of `bind`. The caller must close it."""
        if name not in self._wanted:
            # If another server has taken this address, the bind reports the conflict.
            return bind()
        self.hold(name, bind)
        self._wanted.remove(name)
        sock = self._held[name].dup()
        sock.setblocking(False)
        return sock

    @property
    def are_held(self) -> bool:
        """Whether the sockets stay open after their servers have closed them."""
        return bool(self._held)

    def notifications_after_start(self) -> list[Notification]:
        """Return the messages that store the sockets and reset the count of failed starts."""
        stored = [_storing(name, sock) for name, sock in self._held.items()]
        return [*stored, _removing(_MARKER)] if stored and is_main_process() else []

    def pass_to_exec(self) -> None:
        """Let the program that replaces this process inherit the sockets."""
        for sock in self._held.values():
            sock.set_inheritable(True)
        entries = (f"{sock.fileno()}={name}" for name, sock in self._held.items())
        if self._held:
            os.environ[EXEC_VARIABLE] = ":".join([str(os.getpid()), *entries])

    def release(self) -> None:
        """Let each socket close with its server, because no process will follow this one."""
        for sock in self._held.values():
            sock.close()
        self._wanted, self._held = set(), {}


KEPT_SOCKETS: Final = KeptSockets()
"""There is one instance, because inherited descriptors belong to the whole process."""


def _passed_descriptors() -> Iterator[tuple[int, str]]:
    """Yield the number and name of each passed descriptor, and hide them from child processes."""
    own_pid = str(os.getpid())
    pid, names, _ = (os.environ.pop(f"LISTEN_{key}", "") for key in ("PID", "FDNAMES", "FDS"))
    if pid == own_pid and names:
        yield from enumerate(names.split(":"), _FIRST_FD)
    elif names:
        # They were passed to a wrapper. While systemd holds them, no agent can bind the addresses.
        for name in names.split(":"):
            _try_to_send(_removing(name))
    pid, *entries = os.environ.pop(EXEC_VARIABLE, "").split(":")
    if pid == own_pid:
        for entry in entries:
            fd, _, name = entry.partition("=")
            yield int(fd), name


def _storing(name: str, sock: socket.socket) -> Notification:
    return Notification(f"FDSTORE=1\nFDPOLL=0\nFDNAME={name}", [sock.fileno()])


def _removing(name: str) -> Notification:
    return Notification(f"FDSTOREREMOVE=1\nFDNAME={name}")


def _try_to_send(notification: Notification) -> None:
    # Logging is not set up yet. The readiness notification reports an unreachable service manager.
    if is_managed():
        with suppress(OSError):
            send_notification(notification, timeout_s=NOTIFY_TIMEOUT_S)
