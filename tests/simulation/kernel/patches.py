"""Replaces the operating system's clocks, randomness, sockets, threads and disk behavior."""

import _ssl
import asyncio
import builtins
import concurrent.futures
import ctypes
import enum
import errno
import fcntl
import importlib
import io
import itertools
import os
import pkgutil
import platform
import random
import selectors
import socket
import ssl
import sys
import time
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import psutil

from tests.simulation.kernel import event_loop, locks, processes, sockets
from tests.simulation.kernel.network import network
from tests.simulation.kernel.scheduler import EPOCH_UTC, scheduler

PACKAGES = ("gossip", "dnsserver", "svcmesh")
NOT_SIMULATED = ("__main__", "client.", "testing", "simulate", "integrations.", "migration.")
"""The beginnings of the names of modules that simulated agents do not use, within a package."""
IMPORTED_LAZILY = ("_strptime", "encodings.idna", "tarfile", "cryptography.hazmat.backends.openssl")
"""Imported in advance, because every simulation would otherwise pay for them."""
MACHINE_DIRECTORIES = ("/etc/", "/proc/", "/sys/")
"""These describe the real machine, so they do not exist for a simulated process."""


class Exec(BaseException):
    """Raised by `os.execv`, with which an agent restarts itself."""


def install():
    """Patch the standard library, import the agent, and patch what remains."""
    assert "gossip" not in sys.modules, "the agent was imported before the patches"
    _patch_clocks()
    _patch_randomness()
    _patch_disk()
    _patch_network()
    _patch_processes()
    _hide_machine()
    for name in IMPORTED_LAZILY:
        importlib.import_module(name)
    _patch_agent([module for name in PACKAGES for module in _import_all(name)])


def _patch_clocks():
    def time_of_day():
        process = scheduler.process
        return EPOCH_UTC + scheduler.now + (process.host.clock_offset_s if process else 0)

    def monotonic():
        process = scheduler.process
        return scheduler.now + (process.host.monotonic_offset_s if process else 0)

    def clock_gettime(clock):
        assert clock == time.CLOCK_BOOTTIME, f"clock {clock} is not simulated"
        process = scheduler.process
        return scheduler.now + (process.host.boottime_offset_s if process else 0)

    time.time, time.time_ns = time_of_day, lambda: int(time_of_day() * 1e9)
    time.monotonic = time.perf_counter = time.thread_time = monotonic
    time.clock_gettime, time.sleep = clock_gettime, processes.sleep

    # OpenSSL reads the real clock to verify certificates, unless it is given a time.
    libssl = ctypes.CDLL(getattr(_ssl, "__file__", None))
    libssl.SSL_CTX_get0_param.restype = ctypes.c_void_p

    def wrap_bio(context, *args, real=ssl.SSLContext.wrap_bio, **options):
        # The pointer to the SSL_CTX is the first field after the object's header.
        pointer = ctypes.c_void_p.from_address(id(context) + object.__basicsize__)
        parameters = ctypes.c_void_p(libssl.SSL_CTX_get0_param(pointer))
        libssl.X509_VERIFY_PARAM_set_time(parameters, ctypes.c_long(int(time_of_day())))
        return real(context, *args, **options)

    ssl.SSLContext.wrap_bio = wrap_bio


class _Datetime(datetime):
    @staticmethod
    def now(tz=None):
        return datetime.fromtimestamp(time.time(), tz)


def _patch_randomness():
    def urandom(size):
        return (scheduler.process or scheduler).rng.randbytes(size)

    def seed(rng, value=None, version=2, real=random.Random.seed):
        real(rng, urandom(8) if value is None else value, version)

    os.urandom = random._urandom = urandom
    random.Random.seed = seed


def _patch_disk():
    """Keep real files, but let syncing take simulated time, and let writes fail."""

    def disk_error():
        return scheduler.process.host.disk_error if scheduler.process else 0

    def failing(real, *errors):
        def call(*args, **options):
            if disk_error() in errors:
                raise sockets.os_error(disk_error())
            return real(*args, **options)

        return call

    def sync(fd):
        if process := scheduler.process:
            processes.sleep(process.host.sync_s * process.rng.uniform(0.5, 1.5))

    def open_file(path, flags, *args, real=os.open, **options):
        if disk_error() == errno.EROFS and flags & (os.O_WRONLY | os.O_RDWR):
            raise sockets.os_error(errno.EROFS)
        fd = real(path, flags & ~os.O_DSYNC, *args, **options)
        is_synchronous[fd] = flags & os.O_DSYNC
        return fd

    def pwrite(fd, data, offset, real=os.pwrite):
        if is_synchronous.get(fd):
            sync(fd)
        # On a full disk, a file can still be overwritten.
        error = disk_error()
        if error and (error != errno.ENOSPC or offset + len(data) > os.fstat(fd).st_size):
            raise sockets.os_error(error)
        return real(fd, data, offset)

    def access(path, mode, real=os.access, **options):
        return real(path, mode, **options) and not (mode & os.W_OK and disk_error() == errno.EROFS)

    def statvfs(path):
        total = 10_000_000
        free = 0 if disk_error() == errno.ENOSPC else total // 2
        return os.statvfs_result((4096, 4096, total, free, free, total, total, total, 0, 255))

    def observed(real):
        def call(*args, **options):
            result = real(*args, **options)
            if scheduler.process:
                scheduler.process.host.on_disk_write()
            return result

        return call

    is_synchronous = {}
    os.open, os.pwrite, os.access, os.statvfs = open_file, pwrite, access, statvfs
    os.fsync = os.fdatasync = sync
    os.write = failing(os.write, errno.ENOSPC, errno.EROFS)
    for name in ("replace", "rename", "unlink", "ftruncate"):
        setattr(os, name, failing(getattr(os, name), errno.EROFS))
    for name in ("open", "write", "pwrite", "replace", "rename", "unlink", "ftruncate"):
        setattr(os, name, observed(getattr(os, name)))
    # The files of a killed process stay open, so its locks would never be released.
    fcntl.flock = lambda fd, operation: None


def _patch_network():
    def getaddrinfo(name, port, family=0, type=0, proto=0, flags=0, real=socket.getaddrinfo):
        known = {f"{host.name}.test": ip for ip, host in network.hosts.items()}
        return real(known.get(name, name), port, family, type, proto, flags | socket.AI_NUMERICHOST)

    socket.socket, socket.socketpair = sockets.Socket, sockets.socketpair
    socket.getaddrinfo, fcntl.ioctl = getaddrinfo, sockets.ioctl
    up = SimpleNamespace(flags="up,broadcast,running")
    psutil.net_if_stats = lambda: dict.fromkeys(_interfaces(), up)
    psutil.net_if_addrs = lambda: {
        name: [SimpleNamespace(address=ip, netmask="255.255.0.0")]
        for name, ip in _interfaces().items()
    }


def _interfaces():
    """Return the host's addresses by interface. The first has the default route."""
    host = scheduler.process.host
    return {"tun0": host.vpn_ip, "eth0": host.ip} if host.vpn_ip else {"eth0": host.ip}


def _patch_processes():
    def execv(program, arguments):
        raise Exec

    os.execv = execv
    os.environ.pop("NOTIFY_SOCKET", None)
    selectors.DefaultSelector = event_loop.Selector
    asyncio.SelectorEventLoop = event_loop.EventLoop
    event_loop.share_asyncgen_hooks()
    concurrent.futures.Future.result = locks.future_result


def _hide_machine():
    """Keep the real machine's name, processors, memory, ports and settings from the agents."""

    def hiding(real):
        def call(path=".", *args, **options):
            if scheduler.process and f"{path}/".startswith(MACHINE_DIRECTORIES):
                raise sockets.os_error(errno.ENOENT)
            return real(path, *args, **options)

        return call

    def host_name():
        return scheduler.process.host.name if scheduler.process else "simulator"

    builtins.open = io.open = hiding(io.open)
    for name in ("open", "stat", "lstat", "listdir", "readlink"):
        setattr(os, name, hiding(getattr(os, name)))
    os.cpu_count = lambda: 2
    platform.node = socket.gethostname = host_name
    socket.if_nametoindex = ["lo", "eth0", "tun0"].index


def _import_all(name):
    module = importlib.import_module(name)
    yield module
    for child in pkgutil.iter_modules(getattr(module, "__path__", []), f"{name}."):
        if not child.name.partition(".")[2].startswith(NOT_SIMULATED):
            yield from _import_all(child.name)


class _Inert:
    """Replaces a class whose methods would act on the real process."""

    def __init__(self, *args, **options):
        pass

    def __getattr__(self, name):
        return _Inert


def _patch_agent(modules):
    replacements = {
        # The standard library itself needs real threading, so only the agent gets these.
        "threading": SimpleNamespace(Thread=processes.Thread, Event=locks.Event, Lock=locks.Lock),
        "Thread": processes.Thread,
        "SimpleQueue": locks.SimpleQueue,
        # All agents share one garbage collector and one log.
        "GcTuner": _Inert,
        "AsyncLogSink": _Inert,
        "StandardOutput": _Inert,
        "set_up_logging": _Inert,
        "raise_descriptor_limit": _Inert,
        "descriptor_limit": lambda: 524_288,  # systemd's default hard limit
        # These read /proc or the Git repository.
        "revision": lambda: "simulated",
        "_default_interfaces": lambda: list(_interfaces())[:1],
        "open_descriptor_count": lambda: len(scheduler.process.sockets),
        "boot_id": lambda: str(scheduler.process.host.boot_count),
    }
    missing = replacements.keys() - {name for module in modules for name in vars(module)}
    # `compare` also runs earlier commits, which lack the newest names.
    is_this_checkout = Path(modules[0].__file__).parents[1] == Path(__file__).parents[3]
    assert not (missing and is_this_checkout), f"the agent no longer has these names: {missing}"
    for module in modules:
        for name, value in list(vars(module).items()):
            if name in replacements:
                setattr(module, name, replacements[name])
            elif value is datetime and b"datetime.now(" in Path(module.__file__).read_bytes():
                setattr(module, name, _Datetime)
            elif _is_hashed_by_address(value) and value.__module__ == module.__name__:
                value.__hash__ = event_loop.hash_by_number
    # A stopping agent ends its blocking queries in the order of a set of these.
    _hash_by_creation(sys.modules["svcmesh.net.http.connection"].Connection)


def _hash_by_creation(owner):
    """Replace the hash by memory address in a class whose slots have no room for a number."""
    numbers, counter, initialize = {}, itertools.count(), owner.__init__

    def initialize_numbered(self, *args, **options):
        numbers[id(self)] = next(counter)
        initialize(self, *args, **options)

    owner.__init__, owner.__hash__ = initialize_numbered, lambda self: numbers[id(self)]


def _is_hashed_by_address(value):
    # The members of enums are already keys of dictionaries, so their hashes must not change.
    return (
        isinstance(value, type)
        and value.__hash__ is object.__hash__
        and value.__dictoffset__
        and not issubclass(value, enum.Enum)
    )
