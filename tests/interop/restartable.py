"""Runs svcmesh so that SIGUSR1 restarts the agent in place, as a new address of its host would.

Lookups wait longer than usual for the first sync, which can take many seconds on a busy machine.
"""

import asyncio
import signal
import sys
from functools import partial
from unittest.mock import patch

from svcmesh_cli.main import main

from svcmesh.agent.host.address_change import AddressMonitor
from svcmesh.catalog.replica.config import ReplicaConfig

SYNC_S = 60.0


async def wait_for_signal(_: AddressMonitor) -> None:
    has_arrived = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, has_arrived.set)
    await has_arrived.wait()


if __name__ == "__main__":
    AddressMonitor.wait_for_change = wait_for_signal
    with (
        patch("svcmesh.dns.startup.WAIT_S", SYNC_S),
        patch.multiple("svcmesh.dns.readiness", WAIT_S=SYNC_S, UNREADY_S_MAX=SYNC_S),
        patch("svcmesh.api.common.readiness.WAIT_S", SYNC_S),
        patch("svcmesh.catalog.catalog.ReplicaConfig", partial(ReplicaConfig, silent_s=SYNC_S)),
    ):
        sys.exit(main())
