"""Prepares and triggers the first election of the Consul servers after a store rollback."""

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

from gossip.errors import GossipError
from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.consul_rpc import trigger_election
from svcmesh.migration.cutover.request import CutoverContext
from svcmesh.migration.cutover.rollback_records import Voter

logger = logging.getLogger("store")

CONSUL_STARTUP_S: Final = 30.0
"""How long to wait for the Consul servers to start before giving up on an early election."""
POLL_S: Final = 0.05


async def assist_election(agent: CutoverContext, voters: Sequence[Voter]) -> None:
    """Send the member list to each Consul server as it starts, and then trigger an election.

    Servers that start together may join only each other. Their leader would then deregister every
    other node, which removes its services and releases its locks. Without the trigger, they wait
    for their election timeout, which is 5 to 10 s by default.
    """
    nodes = {voter.node for voter in voters}
    addresses = [member.address for member in agent.members() if member.name in nodes]
    consul, joined_count = agent.consul(""), 0
    try:
        async with asyncio.timeout(CONSUL_STARTUP_S):
            while joined_count < len(voters):
                found = await consul.leaders()
                if (started_count := found.count(False) + found.count(True)) > joined_count:
                    await agent.join(addresses)
                    joined_count = started_count
                if True in found:
                    return
                await asyncio.sleep(POLL_S)
        await trigger_election(voters[0].address, agent.call_rules(), agent.config().datacenter)
    except (OSError, TimeoutError, SvcmeshError, GossipError) as error:
        logger.info("cannot trigger an early Consul election, so it will be slower: %s", error)
    finally:
        consul.close()
