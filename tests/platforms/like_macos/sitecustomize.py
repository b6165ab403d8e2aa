"""Makes a Linux Python behave like one on macOS. Put this directory on PYTHONPATH.

Child processes inherit the imitation. It cannot show kqueue, sleep and wake, or Apple's tools.
"""

import asyncio  # noqa: F401 -- chooses its implementation on import, as psutil does
import errno
import os
import resource
import select
import selectors
import shutil
import socket
import sys
import sysconfig
import termios
import time
import urllib.request  # noqa: F401 -- would import a module that only macOS has

import psutil

LINUX_NAMES = {
    socket: "TCP_KEEPIDLE TCP_INFO TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK MSG_ERRQUEUE MSG_MORE "
    "SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK AF_NETLINK SO_BINDTODEVICE",
    os: "fdatasync getxattr setxattr listxattr sched_getaffinity pidfd_open pipe2 eventfd "
    "memfd_create posix_fadvise posix_fallocate O_TMPFILE O_PATH getrandom waitid",
    select: "epoll",
    time: "CLOCK_BOOTTIME",
    resource: "prlimit",
}
OPEN_FILES = 256
DATAGRAM_BYTES_MAX = 9216

real_setrlimit, real_getrlimit = resource.setrlimit, resource.getrlimit
real_sendto, real_which = socket.socket.sendto, shutil.which


def os_error(number):
    return OSError(number, os.strerror(number))


def refuse_linux_calls(event, args):
    if event in ("open", "os.listdir", "os.scandir") and str(args[0]).startswith("/proc"):
        if "psutil" not in sys._getframe(1).f_code.co_filename:
            raise os_error(errno.ENOENT)
    elif event == "fcntl.ioctl" and args[1] == termios.TIOCOUTQ:
        raise os_error(errno.ENOTSUP)


def setrlimit(kind, limits):
    if limits[0] == resource.RLIM_INFINITY:
        raise ValueError("current limit exceeds maximum limit")
    real_setrlimit(kind, (limits[0], real_getrlimit(kind)[1]))


def sendto(sock, data, *rest):
    if len(data) > DATAGRAM_BYTES_MAX:
        raise os_error(errno.EMSGSIZE)
    return real_sendto(sock, data, *rest)


def which(name, *rest, **options):
    is_from_linux = os.path.basename(name) in ("ip", "prlimit", "systemctl")
    return None if is_from_linux else real_which(name, *rest, **options)


def net_connections(*_):
    raise psutil.AccessDenied


sysconfig.get_config_vars()  # The name of the module with these variables has `sys.platform` in it.
socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
for module, names in LINUX_NAMES.items():
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count
selectors.DefaultSelector = selectors.PollSelector
setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, 0))
resource.setrlimit = setrlimit
resource.getrlimit = lambda kind: (real_getrlimit(kind)[0], resource.RLIM_INFINITY)
socket.socket.sendto, shutil.which, psutil.net_connections = sendto, which, net_connections
sys.addaudithook(refuse_linux_calls)
sys.platform = "darwin"
