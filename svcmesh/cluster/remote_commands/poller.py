"""Long-polls a server for remote commands on a client agent, which accepts no RPCs."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from svcmesh.cluster.remote_commands.command import (
    DispatchedCommand,
    Outcome,
    PollCommand,
    RemoteCommandError,
)
from svcmesh.cluster.remote_commands.delivery import WAIT_S
from svcmesh.cluster.remote_commands.executor import CommandExecutor
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.net.rpc import Address, ErrorCode, RpcError, RpcPool

logger = logging.getLogger("agent")

ANSWER_S: Final = 10.0
"""The extra time allowed for a response beyond `WAIT_S`."""
RETRY_S: Final = 1.0
REFUSED_S: Final = 30.0
"""The retry delay after a server rejects a poll or does not support remote commands."""


class CommandPoller:
    """Fetches and executes the remote commands addressed to this agent."""

    def __init__(
        self,
        executor: CommandExecutor,
        calls: RpcPool,
        servers: Callable[[], Sequence[Address]],
        act_as_agent: Callable[[], None],
        rng: Random,
        *,
        node_name: str,
    ) -> None:
        """Create the poller without starting it.

        `servers` returns the live servers' RPC addresses. `act_as_agent` makes the current task's
        RPCs use the agent's own ACL token.
        """
        self._executor, self._calls, self._servers = executor, calls, servers
        self._act_as_agent, self._rng, self._node_name = act_as_agent, rng, node_name

    async def run(self) -> None:
        """Fetch and execute commands until canceled."""
        server: Address | None = None
        last: Outcome | None = None
        while True:
            if server is None:
                alive = self._servers()
                server = self._rng.choice(alive) if alive else None
            if server is None:
                await next_tick(RETRY_S)
                continue
            self._act_as_agent()
            request = PollCommand(self._node_name, last)
            try:
                dispatched = await self._calls.call(server, request, timeout_s=WAIT_S + ANSWER_S)
            except SvcmeshError as error:
                logger.debug("cannot poll for remote commands: %s", error)
                server = last = None
                pause_s = REFUSED_S if isinstance(error, RpcError) else RETRY_S
                await asyncio.sleep(self._rng.uniform(pause_s / 2, pause_s))
                continue
            last = None if dispatched is None else await self._execute(dispatched)

    async def _execute(self, dispatched: DispatchedCommand) -> Outcome:
        command = dispatched.command
        logger.info(
            "%s of %s, sent via another agent with token %s",
            command.action,
            command.service_id or "the node",
            dispatched.accessor or "-",
        )
        try:
            if command.node != self._node_name:
                raise RemoteCommandError(
                    ErrorCode.FAILED,
                    f"command for {command.node} not run: it was delivered to {self._node_name}",
                )
            is_confirmed = await self._executor.execute(command, dispatched.accessor)
        except SvcmeshError as error:
            code = error.code if isinstance(error, RemoteCommandError) else ErrorCode.FAILED
            return Outcome(dispatched.id, code, str(error))
        return Outcome(dispatched.id, is_confirmed=is_confirmed)
