"""Runs svcmesh so that SIGUSR1 restarts the agent in place, as a new address of its host would."""

import asyncio
import signal
import sys

from svcmesh_cli.main import main

from svcmesh.agent.address_change import AddressMonitor


async def wait_for_signal(_: AddressMonitor) -> None:
    has_arrived = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, has_arrived.set)
    await has_arrived.wait()


if __name__ == "__main__":
    AddressMonitor.wait_for_change = wait_for_signal
    sys.exit(main())
