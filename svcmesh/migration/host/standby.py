"""The agent that is started beside Consul's, and goes on in its place.

It is ready when everything is loaded and checked. Once `svcmesh migrate host` says that it ends
Consul's agent, it looks many times a second whether that has let go of the ports, for other members
take a refused connection for a death after little more than a second. An agent of Consul's that is
only restarted gets its ports back. What was registered until the last moment comes along: the files
are read when the ports are free.
"""

import asyncio
import logging
import os
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.handover import Go, Handover, Waiting
from svcmesh.migration.host.ports import are_free, check_ports, needed_ports
from svcmesh.migration.host.state_import import takeover_plan
from svcmesh.net.http.listeners import listen_early

logger = logging.getLogger("agent")

LOOK_S: Final = 0.05
"""How often is looked for the word of `svcmesh migrate host`, perhaps for days ..."""
QUICK_LOOK_S: Final = 0.005
"""... and then for free ports."""


def takes_over(config: AgentConfig) -> bool:
    """Whether an agent with this configuration has yet to take the place of Consul's."""
    if config.consul.data_dir is None or config.data_dir is None:
        return False
    return not Handover(config.data_dir).is_over


class StandbyAgent:
    """Takes the place of Consul's agent on this host: `wait`, then `take`."""

    def __init__(self, config: AgentConfig, data_dir: DataDir) -> None:
        """Load what is there already, and check that the rest will be possible; blocking.

        Raises:
            SvcmeshError: It will not: a port cannot be had, or Consul's folder is none.
        """
        assert config.consul.data_dir is not None
        assert data_dir.root is not None
        self._config, self._data_dir = config, data_dir
        self._source = config.consul.data_dir
        self._handover = Handover(data_dir.root)
        self._ports = needed_ports(config)
        check_ports(self._ports)
        self._handover.begin()
        try:
            state = read_consul_dir(self._source)
        except StorageError as error:
            if not isinstance(error.__cause__, PermissionError):
                raise
            logger.warning("%s: `svcmesh migrate host`, run as root, will copy it for us", error)
            self._reads = False
        else:
            for refusal in state.refusals:
                logger.warning("%s: this host has to stay with Consul", refusal)
            self._reads = True
            self._keep(state, None)

    async def wait(self) -> None:
        """Say that we are ready, and return when Consul's agent has ended.

        Raises:
            StorageError: The data directory refuses, or nobody copies Consul's files for us.
        """
        handover = self._handover
        handover.say_waiting(Waiting(os.getpid()))
        logger.info(
            "ready: everything is loaded. Takes the ports when `svcmesh migrate host` ends "
            "Consul's agent"
        )
        while True:
            has_word = handover.go is not None
            if has_word and are_free(self._ports):
                break
            await asyncio.sleep(QUICK_LOOK_S if has_word else LOOK_S)
        listen_early(http_listeners(self._config))
        if self._reads:
            return
        self._source = handover.copy
        handover.want_copy()
        while not handover.copy.exists():
            if handover.go is None:
                raise StorageError("`svcmesh migrate host` has not copied Consul's files for us")
            await asyncio.sleep(QUICK_LOOK_S)

    def take(self) -> None:
        """Take over what Consul's agent had in the end; blocking.

        Raises:
            StorageError: Something cannot be read or written.
        """
        state = read_consul_dir(self._source)
        for refusal in state.refusals:
            logger.error("%s: not taken over", refusal)
        self._keep(state, self._handover.go)
        self._handover.say_over()
        logger.info(
            "taken over from Consul's agent: services=%d checks=%d",
            len(state.services),
            len(state.checks),
        )

    def give_up(self) -> None:
        """Nobody is to rely on us any more.

        Raises:
            StorageError: The disk refuses.
        """
        self._handover.begin()

    def _keep(self, state: ConsulState, go: Go | None) -> None:
        """Write what is not on disk yet: in the end that is little, and quickly done."""
        plan = takeover_plan(state, go, self._data_dir)
        self._data_dir.commit(
            {name: new for name, new in plan.items() if self._data_dir.load(name, bytes) != new}
        )
