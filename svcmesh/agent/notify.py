"""What the service manager is told (sd_notify(3)): that the agent is ready, and that it is alive.

Where the unit says `Type=notify`, systemd waits for the first, and ends the agent without it. With
`WatchdogSec` it starts an agent anew whose event loop stands still for so long.
"""

import asyncio
import logging
import os
import socket
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from svcmesh.lib.loop.children import start_child

VARIABLE: Final = "NOTIFY_SOCKET"
LOOK_S: Final = 0.1
RETRY_S_MAX: Final = 1.0
"""Pauses double while the manager hears nothing."""
ASK_S: Final = 1.0

_ASK: Final = ("systemctl", "is-system-running")

logger = logging.getLogger("agent")


def is_managed() -> bool:
    """Whether a service manager waits for our word."""
    return bool(os.environ.get(VARIABLE))


async def keep_told(is_ready: Callable[[], bool]) -> None:
    """Say READY=1 as soon as `is_ready` does, and from then on that we live, if anybody asks."""
    if not is_managed():
        return
    while not is_ready():  # noqa: ASYNC110  # time alone may change the answer
        await asyncio.sleep(LOOK_S)
    await _tell("READY=1")
    every_s = watchdog_s(os.environ)
    while every_s is not None:
        await _tell("WATCHDOG=1")
        await asyncio.sleep(every_s)


async def host_ends() -> bool:
    """Whether the service manager stops everything: whoever waits for us waits in vain."""
    if not is_managed():
        return False
    with suppress(OSError, TimeoutError):
        async with asyncio.timeout(ASK_S):
            asked = await start_child(_ASK, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            said, _ = await asked.communicate()
        return said.strip() == b"stopping"
    return False


def watchdog_s(environment: Mapping[str, str]) -> float | None:
    """How often we have to say that we live: twice in the time that is given; None: never."""
    time_us = environment.get("WATCHDOG_USEC", "")
    is_ours = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    return int(time_us) / 2e6 if is_ours and time_us.isdecimal() and int(time_us) else None


async def _tell(what: str) -> None:
    """Say it until it has arrived. At the boot of a busy host many others talk to the manager."""
    address = os.environ[VARIABLE]
    # An abstract address is written with an @.
    path = "\0" + address[1:] if address.startswith("@") else address
    refusal, pause_s = "", LOOK_S
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        while True:
            try:
                sock.sendto(what.encode(), path)
            except OSError as error:
                why = error.strerror or str(error)
                if why != refusal:
                    logger.warning("%s %s: %s; trying again", VARIABLE, address, why)
                    refusal = why
            else:
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)
