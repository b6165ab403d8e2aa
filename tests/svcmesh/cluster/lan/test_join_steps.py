"""How a LAN pool applies the join rules to its settings, saved peers and members."""

import asyncio
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from gossip import Address, Ending, JoinResult
from gossip.types import Peer
from svcmesh.agent.membership.joining import Joining
from svcmesh.cluster.common.join_rules import FORMING_S
from svcmesh.cluster.common.peers import LAN_FILES, REJOIN_ADVICE, SavedPeers, pack_peers
from svcmesh.cluster.lan.former_peers import join_digest
from svcmesh.errors import JoinError
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    FAILED,
    LanAgent,
    client,
    config_with,
    peers_file,
    server,
)

CLIENT = {"server": False, "retry_join": ("a", "b")}
FORMED = server("me", store="1:a")
CONSUL_SERVER = server("s", svcmesh=None)


def failed(*endings):
    return JoinResult(0, (("a", "any text"),) * len(endings), endings=endings)


async def restarted_after_signal(settings, **changes):
    """Start an agent that left the server `s` and the clients `c` and `d`, and got `changes`."""
    peers = [Peer(name, Address("10.0.0.2", 8301)) for name in "scd"]
    digest = join_digest(config_with(**settings))
    saved = SavedPeers(peers, has_left=True, servers=frozenset("s"), join_digest=digest)
    return await LanAgent({LAN_FILES.peers: pack_peers(saved)}, **settings | changes).start()


async def join(agent, result):
    """Join as a starting agent does, and run for a moment. Every attempt has this result."""
    agent.gossip.join.return_value = result
    joining = Joining(agent.config, agent.lan, None, Mock(), give_up=pytest.fail)
    await joining.join_at_start(agent.config)
    joining.retry_join(agent.config)
    await asyncio.sleep(0.1)


@in_virtual_time
@pytest.mark.parametrize(
    ("settings", "changes", "dials"),
    [
        (CLIENT, {}, True),
        (CLIENT, {"retry_join": ("b", "a")}, True),
        (CLIENT, {"retry_join": (), "start_join": ("a", "b")}, True),
        (CLIENT, {"retry_join": ("a",)}, False),
        (CLIENT, {"datacenter": "dc2"}, False),
        (CLIENT, {"server": True}, False),
        (CLIENT | {"server": True}, {}, False),
        ({"server": False}, {}, False),
    ],
)
async def test_only_a_client_with_unchanged_settings_dials_its_former_peers(
    settings, changes, dials, caplog
):
    agent = await restarted_after_signal(settings, **changes)
    await join(agent, failed(Ending.NO_REPLY))
    assert bool(agent.gossip.dialed) is dials
    await asyncio.sleep(60)
    assert bool(agent.gossip.dialed) is dials
    assert caplog.text.count(REJOIN_ADVICE) == (not dials)


@in_virtual_time
@pytest.mark.parametrize(
    ("addresses", "result"),
    [
        (("name",), failed(Ending.NOT_SENT)),
        (("name", "dead"), failed(Ending.NOT_SENT, Ending.NO_REPLY)),
        (("provider=unknown",), None),
        (("provider=unknown", "dead"), failed(Ending.NO_REPLY)),
    ],
)
async def test_local_error_leads_to_the_former_peers_only_once_it_has_lasted(
    addresses, result, caplog
):
    agent = await restarted_after_signal(CLIENT | {"retry_join": addresses})
    await join(agent, result)
    await asyncio.sleep(9)
    assert not agent.gossip.dialed
    await asyncio.sleep(7)
    assert agent.gossip.dialed.keys() == set("scd")
    assert REJOIN_ADVICE not in caplog.text


@in_virtual_time
async def test_former_peers_are_not_dialed_after_a_refusal(caplog):
    agent = await restarted_after_signal(CLIENT)
    await join(agent, failed(Ending.REPLIED))
    await asyncio.sleep(5)
    assert REJOIN_ADVICE not in caplog.text
    agent.gossip.join.return_value = failed(Ending.NO_REPLY)
    await asyncio.sleep(60)
    assert not agent.gossip.dialed


@in_virtual_time
async def test_former_peers_are_not_dialed_after_meeting_another_member(caplog):
    agent = await restarted_after_signal(CLIENT)
    agent.gossip.see(client("new"))
    await join(agent, failed(Ending.NO_REPLY))
    assert agent.gossip.dialed.keys() == {"new"}
    assert REJOIN_ADVICE not in caplog.text


@in_virtual_time
async def test_former_peers_are_not_dialed_before_retry_join_has_been_tried():
    agent = await restarted_after_signal(CLIENT | {"start_join": ("dead",)})
    agent.gossip.join.side_effect = [failed(Ending.NO_REPLY), failed(Ending.REPLIED)]
    await join(agent, None)
    assert (agent.gossip.join.call_count, agent.gossip.dialed) == (2, {})


@in_virtual_time
async def test_failed_join_command_does_not_lead_to_the_former_peers():
    agent = await restarted_after_signal(CLIENT)
    agent.gossip.join.return_value = failed(Ending.NO_REPLY)
    with pytest.raises(JoinError):
        await agent.lan.joiner.join(["typo"])
    assert not agent.gossip.dialed


@in_virtual_time
async def test_former_clients_that_had_failed_are_pinged_last():
    agent = await restarted_after_signal(CLIENT)
    agent.gossip.recall_failed([(client("c", FAILED), 0)])
    await join(agent, failed(Ending.NO_REPLY))
    assert agent.gossip.pinged == ["s", "d", "c"]


@in_virtual_time
@pytest.mark.parametrize(
    ("ending", "join_s", "wait_s"),
    [
        (Ending.NO_REPLY, 0, 10),
        (Ending.NO_REPLY, 11, 13),
        (Ending.NO_REPLY, 60, 20),
        (Ending.REPLIED, 1, 10),
    ],
)
async def test_client_serves_a_partial_catalog_only_after_trying_the_peers_that_it_may_dial(
    ending, join_s, wait_s
):
    async def slow_join(*_, **__):
        await asyncio.sleep(join_s)
        return failed(ending)

    agent = await restarted_after_signal(CLIENT)
    agent.gossip.join.side_effect = slow_join
    await join(agent, None)
    await asyncio.sleep(wait_s - 0.5)
    assert not agent.catalog.replica.is_ready
    await asyncio.sleep(1)
    assert agent.catalog.replica.is_partial


@in_virtual_time
@pytest.mark.parametrize(
    ("own", "saved", "ending", "exits"),
    [
        (client("me"), peers_file("c"), Ending.NO_REPLY, False),
        (client("me"), peers_file("c"), Ending.NOT_SENT, False),
        (client("me"), peers_file("c"), Ending.REPLIED, True),
        (client("me"), peers_file("c", has_left=True), Ending.NO_REPLY, True),
        (client("me"), peers_file(), Ending.NO_REPLY, True),
        (FORMED, peers_file("c"), Ending.NO_REPLY, False),
        (server("me"), peers_file("c"), Ending.NO_REPLY, True),
    ],
    ids=["outage", "lookup", "refusal", "left", "new", "server", "server without Raft state"],
)
async def test_only_an_established_member_survives_a_failed_start_join(own, saved, ending, exits):
    agent = await LanAgent({LAN_FILES.peers: saved}, server=own.tags["role"] == "consul").start()
    agent.gossip.see(own)
    agent.gossip.join.return_value = failed(ending)
    with pytest.raises(JoinError) if exits else nullcontext():
        await agent.lan.joiner.join_at_start(["a"], has_retry_join=False)
    assert exits or agent.lan.joiner.failure.why == "a: any text"


@in_virtual_time
async def test_server_that_bootstraps_during_a_failing_start_join_still_exits():
    def bootstrap(*_, **__):
        agent.gossip.see(FORMED)
        return failed(Ending.NO_REPLY)

    agent = await LanAgent({LAN_FILES.peers: peers_file("c")}, start_join=("a",)).start()
    agent.gossip.join.side_effect = bootstrap
    with pytest.raises(JoinError):
        await join(agent, None)


@in_virtual_time
@pytest.mark.parametrize(
    ("role", "members", "repeats"),
    [
        ("server", [server("me")], "always"),
        ("server", [server("me"), server("s")], "always"),
        ("server", [server("me"), server("s", FAILED, store="1:a")], "always"),
        ("server", [server("me"), server("s", store="1:a")], "never"),
        ("server", [FORMED, client("c")], "never"),
        ("server", [FORMED, server("s"), server("s", FAILED)], "always"),
        ("coexisting server", [CONSUL_SERVER], "never"),
        ("coexisting server", [], "at first"),
        ("client", [CONSUL_SERVER], "never"),
        ("client", [server("s")], "never"),
        ("client", [client("c")], "at first"),
        ("client", [server("s"), server("s", FAILED)], "always"),
    ],
)
async def test_successful_join_is_repeated_only_while_servers_are_expected(role, members, repeats):
    agent = await LanAgent(server=role != "client", retry_join=("a",)).start()
    agent.lan.set_coexistence(is_coexisting=role == "coexisting server", is_in_wan=False)
    agent.gossip.see(*members)
    await join(agent, JoinResult(1, ()))
    await asyncio.sleep(FORMING_S)
    count = agent.gossip.join.call_count
    assert (count == 1) is (repeats == "never")
    await asyncio.sleep(60)
    assert (agent.gossip.join.call_count > count) is (repeats == "always")


@in_virtual_time
async def test_failed_repetition_is_not_reported_and_does_not_extend_the_search_for_a_server():
    agent = await LanAgent(**CLIENT).start()
    await join(agent, JoinResult(1, ()))
    agent.gossip.join.return_value = failed(Ending.NOT_SENT)
    await asyncio.sleep(FORMING_S)
    count, joiner = agent.gossip.join.call_count, agent.lan.joiner
    await asyncio.sleep(60)
    assert agent.gossip.join.call_count == count > 1
    assert (joiner.failure, joiner.has_unreached) == (None, False)
