"""Runs a command, and restarts it on SIGUSR1 as `systemctl restart` would.

    python -m bench.lib.supervisor COMMAND...

Like systemd with `FileDescriptorStoreMax=`, it stores the sockets that the command sends to
`NOTIFY_SOCKET`, and passes them to the next process. The command dies with this program.
"""

import fcntl
import os
import signal
import socket
import sys
import threading
from typing import NoReturn

FIRST_FD = 3
STORED_FD_MIN = 100
"""Stored descriptors get high numbers, so that renumbering them for the child overwrites none."""

Store = dict[str, int]


def store_descriptors(notifications: socket.socket, store: Store) -> None:
    while True:
        text, fds, _, _ = socket.recv_fds(notifications, 4096, 1)
        fields = dict(line.split("=", 1) for line in text.decode().splitlines())
        if (name := fields.get("FDNAME")) in store:
            os.close(store.pop(name))
        for fd in fds:
            store[name] = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, STORED_FD_MIN)
            os.close(fd)


def execute(command: list[str], store: Store) -> NoReturn:
    for number, fd in enumerate(store.values(), FIRST_FD):
        os.dup2(fd, number)
    passed = {"PID": os.getpid(), "FDS": len(store), "FDNAMES": ":".join(store)}
    os.environ.update({f"LISTEN_{name}": str(value) for name, value in passed.items()})
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    os.execvp("setpriv", ["setpriv", "--pdeathsig=KILL", *command])


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    os.environ["NOTIFY_SOCKET"] = f"@supervisor-{os.getpid()}"
    notifications, store = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), Store()
    notifications.bind(os.environ["NOTIFY_SOCKET"].replace("@", "\0"))
    threading.Thread(target=store_descriptors, args=(notifications, store), daemon=True).start()
    while True:
        child = os.fork() or execute(sys.argv[1:], store)
        signal.sigwait({signal.SIGUSR1})
        os.kill(child, signal.SIGTERM)
        os.waitpid(child, 0)


if __name__ == "__main__":
    main()
