"""`/v1/agent/host`: information about the agent's host, with Consul's field names.

The data comes mostly from Linux's /proc. A section that cannot be read is null and is listed in
`Errors`.
"""

import os
import platform
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.permissions import OPERATOR_READ
from svcmesh.api.components import Call
from svcmesh.lib.files import SYSTEM_FILE, read_limited
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.system import IS_WINDOWS, unavailable_on_windows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response

PROC: Final = Path("/proc")
DISK: Final = "/"

_KIB: Final = 1024
_MEMORY: Final = {
    "MemTotal": "total", "MemAvailable": "available", "MemFree": "free", "Active": "active",
    "Inactive": "inactive", "Buffers": "buffers", "Cached": "cached", "Writeback": "writeback",
    "Dirty": "dirty", "Shmem": "shared", "Slab": "slab", "SReclaimable": "sreclaimable",
    "SUnreclaim": "sunreclaim", "PageTables": "pagetables", "SwapCached": "swapcached",
    "CommitLimit": "commitlimit", "Committed_AS": "committedas", "SwapTotal": "swaptotal",
    "SwapFree": "swapfree", "Mapped": "mapped", "VmallocTotal": "vmalloctotal",
    "VmallocUsed": "vmallocused", "VmallocChunk": "vmallocchunk",
}  # fmt: skip

Json = dict[str, object]


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/agent/host", host, OPERATOR_READ, DcForwarding.LOCAL)


async def host(call: Call) -> Response:
    """Return the host's memory, CPU, operating system and disk information."""
    # Use a worker thread: /proc files are generated on read, and are long with many CPUs.
    return await json_response(call, await in_thread(collect))


def collect() -> Json:
    """Read the host's memory, CPU, system and disk information. This call blocks."""
    readers: dict[str, Callable[[], object]] = {
        "Memory": _memory,
        "CPU": _processors,
        "Host": _system,
        "Disk": _disk,
    }
    found: Json = {}
    errors = []
    for name, read in readers.items():
        try:
            found[name] = read()
        except (OSError, ValueError, KeyError) as error:
            found[name] = None
            errors.append(f"{name}: {error}")
    return {**found, "CollectionTime": time.time_ns(), "Errors": errors or None}


def _read_proc(name: str) -> str:
    return read_limited(PROC / name, SYSTEM_FILE).decode()


def _memory() -> Json:
    kib = {}
    for line in _read_proc("meminfo").splitlines():
        name, _, rest = line.partition(":")
        kib[name] = int(rest.split()[0])
    memory: dict[str, float] = {
        shown: kib[name] * _KIB for name, shown in _MEMORY.items() if name in kib
    }
    used = memory["total"] - memory["free"] - memory["buffers"]
    used -= memory["cached"] + memory.get("sreclaimable", 0)
    return {**memory, "used": used, "usedPercent": 100 * used / memory["total"]}


def _processors() -> list[Json]:
    return [
        _processor(block) for block in _read_proc("cpuinfo").split("\n\n") if "processor" in block
    ]


def _processor(block: str) -> Json:
    fields = {}
    for line in block.splitlines():
        name, _, value = line.partition(":")
        fields[name.strip()] = value.strip()
    stepping = fields.get("stepping", "")  # gVisor writes "unknown".
    return {
        "cpu": int(fields["processor"]),
        "vendorId": fields.get("vendor_id", ""),
        "family": fields.get("cpu family", ""),
        "model": fields.get("model", ""),
        "stepping": int(stepping) if stepping.isdecimal() else 0,
        "physicalId": fields.get("physical id", ""),
        "coreId": fields.get("core id", ""),
        "cores": 1,
        "modelName": fields.get("model name", ""),
        "mhz": float(fields.get("cpu MHz", "0")),
        "cacheSize": int(fields.get("cache size", "0").split()[0]),
        "flags": fields.get("flags", fields.get("Features", "")).split(),
        "microcode": fields.get("microcode", ""),
    }


def _system() -> Json:
    release = platform.freedesktop_os_release()
    uptime_s = float(_read_proc("uptime").split()[0])
    return {
        "hostname": socket.gethostname(),
        "uptime": int(uptime_s),
        "bootTime": int(time.time() - uptime_s),
        "procs": sum(1 for entry in os.listdir(PROC) if entry.isdigit()),
        "os": platform.system().lower(),
        "platform": release.get("ID", ""),
        "platformFamily": release.get("ID_LIKE", release.get("ID", "")),
        "platformVersion": release.get("VERSION_ID", ""),
        "kernelVersion": platform.release(),
        "kernelArch": platform.machine(),
        "hostid": _read_proc("sys/kernel/random/boot_id").strip(),
    }


def _disk() -> Json:
    if IS_WINDOWS:
        raise unavailable_on_windows("disk statistics")
    disk = os.statvfs(DISK)
    total, free = disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize
    used = total - disk.f_bfree * disk.f_frsize
    inodes_used = disk.f_files - disk.f_ffree
    return {
        "path": DISK,
        "total": total,
        "free": free,
        "used": used,
        "usedPercent": 100 * used / max(used + free, 1),
        "inodesTotal": disk.f_files,
        "inodesUsed": inodes_used,
        "inodesFree": disk.f_ffree,
        "inodesUsedPercent": 100 * inodes_used / max(disk.f_files, 1),
    }
