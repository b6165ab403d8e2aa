"""Tracks the commands of script and Docker checks that could not be ended after a timeout.

Starting more of them would use up the connections of a service that already hangs.
"""

import asyncio

from svcmesh.services.probes.kind import Probe


class UnfinishedCommands(dict[asyncio.Task[object], Probe]):
    """Maps a task that lasts as long as a command to the probe that started the command."""

    def add(self, command: asyncio.Task[object], probe: Probe) -> None:
        self[command] = probe
        command.add_done_callback(self.pop)

    async def wait_for(self, probe: Probe) -> None:
        """Wait until the commands from earlier runs of `probe` have ended."""
        if earlier := [command for command, owner in self.items() if owner == probe]:
            await asyncio.wait(earlier)
