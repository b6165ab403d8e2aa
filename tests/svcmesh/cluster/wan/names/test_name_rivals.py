"""How a running `NameGuard` treats a second cluster with a remote datacenter's name."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from svcmesh.cluster.wan.names.name_guard import (
    FILE,
    RECONNECT_S,
    RETRY_S,
    UNCHECKED_MAX,
    NameGuard,
)
from svcmesh.cluster.wan.names.refusal_notices import Claimant
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import FAILED, LanAgent
from tests.svcmesh.cluster.wan.names.wan_members import listed, server

HOLDER, SECOND = server(3, "c", "dc2"), server(4, "d", "dc2")
FAILED_HOLDER = replace(HOLDER, status=FAILED)


class Server(LanAgent):
    """A server of dc1 that has met `HOLDER`. Its one pool also stands in for the WAN pool."""

    async def start(self, *, holder_answers=True):
        await super().start()
        rtt_s = 0.01 if holder_answers else None
        self.gossip.diagnose.return_value = SimpleNamespace(udp_rtt_s=rtt_s, tcp_rtt_s=rtt_s)
        self.tasks = []
        self.restart_guard()
        await self.see(HOLDER, for_s=RECONNECT_S + 1)
        return self

    def restart_guard(self):
        for task in self.tasks:
            task.cancel()
        self.guard = guard = NameGuard(self.config, self.disk, self.lan, self.pool)
        work = guard.run(self._refresh), guard.wait_for_reconnects(self._refresh)
        self.tasks = list(map(asyncio.create_task, work))

    async def see(self, *members, for_s=1):
        """Make `members` the servers of dc2, and let time pass."""
        self.members = members
        self.gossip.table = {one.name: one for one in (self.gossip.local, *members)}
        self.gossip.add_known_peers((one.name, one.address) for one in members)
        self._refresh()
        await asyncio.sleep(for_s)

    def _refresh(self):
        self.guard.update(listed(*self.members))


@in_virtual_time
async def test_conflict_is_logged_once_and_names_the_cluster_in_use(caplog):
    agent = await Server().start()
    await agent.see(HOLDER, SECOND, for_s=3 * RETRY_S)
    assert caplog.text.count("this server uses the one at 10.0.0.3") == 1
    await agent.see(HOLDER)
    assert agent.guard.conflicts() == {}


@in_virtual_time
@pytest.mark.parametrize("holder_answers", [False, True])
async def test_failed_holder_is_replaced_unless_it_answered_beside_the_other(holder_answers):
    agent = await Server().start(holder_answers=holder_answers)
    await agent.see(HOLDER, SECOND)
    await agent.see(FAILED_HOLDER, SECOND)
    assert (SECOND.name in agent.guard.excluded) is holder_answers
    advice = agent.guard.conflicts().get("dc2", "")
    assert advice.endswith("`svcmesh force-leave -wan s3.dc2`") is holder_answers


@in_virtual_time
async def test_restarted_server_waits_for_the_holder_before_it_uses_another_cluster():
    agent = await Server().start()
    agent.restart_guard()
    await agent.see(SECOND, for_s=RECONNECT_S - 1)
    assert agent.guard.excluded == {SECOND.name}
    await asyncio.sleep(2)
    assert agent.guard.excluded == set()


@in_virtual_time
@pytest.mark.parametrize("has_restarted", [False, True])
async def test_rival_gets_the_name_of_a_reaped_holder_only_after_a_force_leave(has_restarted):
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    if has_restarted:
        agent.gossip.dialed.clear()
        agent.restart_guard()
    await agent.see(SECOND, for_s=2 * RECONNECT_S)
    assert agent.guard.excluded == {SECOND.name}
    agent.pool.force_leave(HOLDER.name, prune=False)
    await asyncio.sleep(RETRY_S + 1)
    assert agent.guard.excluded == set()


@in_virtual_time
@pytest.mark.parametrize("holder_answers", [False, True])
async def test_clone_of_a_running_cluster_cannot_take_a_failed_servers_name(holder_answers):
    agent = await Server().start(holder_answers=holder_answers)
    clone = replace(SECOND, name=HOLDER.name)
    agent.guard.admit_member(clone)
    await asyncio.sleep(1)
    await agent.see(FAILED_HOLDER)
    assert bool(agent.guard.admit_member(clone)) is holder_answers
    assert [agent.guard.admit_member(one) for one in (HOLDER, SECOND)] == [None, None]


@in_virtual_time
async def test_handover_command_is_logged_when_a_clone_is_kept_out_during_an_outage(caplog):
    agent = await Server().start()
    clone = replace(SECOND, name=HOLDER.name)
    agent.guard.admit_member(clone)
    await asyncio.sleep(1)
    await agent.see(FAILED_HOLDER)
    agent.guard.admit_member(clone)
    await asyncio.sleep(1)
    assert "svcmesh force-leave -wan s3.dc2" in caplog.text


@in_virtual_time
@pytest.mark.parametrize("is_reaped", [False, True])
async def test_cluster_that_answered_under_1_6_0_answers_until_the_holder_returns(is_reaped):
    agent = await Server().start()
    saved = {"by_name": {"dc2": [["c"], ["d"]]}, "reaped": [["c"]] if is_reaped else []}
    agent.disk.data_dir.commit({FILE: json.dumps(saved).encode()})
    failed = [] if is_reaped else [FAILED_HOLDER]
    for _ in "upgrade", "restart":
        agent.restart_guard()
        await agent.see(*failed, SECOND)
        assert SECOND.name not in agent.guard.excluded
    await agent.see(HOLDER, SECOND)
    assert agent.guard.excluded == {SECOND.name}


@in_virtual_time
async def test_restart_during_an_outage_does_not_give_the_name_to_a_rival():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    agent.restart_guard()
    await agent.see(FAILED_HOLDER, SECOND, for_s=2 * RECONNECT_S)
    assert agent.guard.excluded == {SECOND.name}


@in_virtual_time
async def test_lost_holder_is_remembered_through_a_run_that_never_meets_its_datacenter():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    for member in server(5, "e", "dc3"), SECOND:
        agent.gossip.dialed.clear()
        agent.restart_guard()
        await agent.see(member, for_s=2 * RECONNECT_S)
    assert agent.guard.excluded == {SECOND.name}
    assert agent.guard.conflicts()["dc2"].endswith("`svcmesh force-leave -wan s3.dc2`")


@in_virtual_time
async def test_leave_of_one_server_does_not_free_the_name_while_another_is_reaped():
    agent = await Server().start()
    await agent.see(HOLDER, server(5, "c", "dc2"), SECOND)
    await agent.see(HOLDER, SECOND)
    agent.guard.update(listed(SECOND), left=HOLDER)
    assert agent.guard.excluded == {SECOND.name}


@in_virtual_time
@pytest.mark.parametrize(("has_saved_holder", "claims"), [(False, "dce"), (True, "ce")])
async def test_rivals_are_learned_from_another_server_but_a_saved_holder_stays(
    has_saved_holder, claims
):
    agent = await Server().start()
    if has_saved_holder:
        agent.restart_guard()
    agent.guard.learn({"dc2": [("d",), ("c",), ("e",)]})
    assert agent.guard.contested() == {"dc2": [(cluster,) for cluster in claims]}


@in_virtual_time
@pytest.mark.parametrize(("saved_id", "is_rejected"), [("3", True), ("4", False), ("", False)])
async def test_rival_cannot_take_the_name_of_another_host_that_was_reaped(saved_id, is_rejected):
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    await agent.see(SECOND)
    agent.gossip.identities = lambda: {HOLDER.name: saved_id}
    assert bool(agent.guard.admit_member(replace(SECOND, name=HOLDER.name))) is is_rejected


@in_virtual_time
async def test_server_that_moves_or_is_rebuilt_in_place_is_admitted():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    moved = replace(SECOND, address=server(9, "d").address)
    rebuilt = replace(HOLDER, tags=SECOND.tags)
    assert [agent.guard.admit_member(one) for one in (moved, rebuilt)] == [None, None]


@in_virtual_time
async def test_handover_is_not_advised_while_the_holder_runs_or_the_rival_does_not():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND, server(5, "c", "dc2", status=FAILED))
    assert "force-leave -wan s5.dc2" not in agent.guard.conflicts()["dc2"]
    await agent.see(FAILED_HOLDER, replace(SECOND, status=FAILED))
    assert agent.guard.conflicts() == {}


@in_virtual_time
async def test_burst_of_refusal_notices_causes_a_bounded_number_of_pings():
    agent = await Server().start(holder_answers=False)
    for number in range(2 * UNCHECKED_MAX):
        agent.guard.check_later(Claimant("dc2", (str(number),)))
    await asyncio.sleep(1)
    await agent.see(HOLDER)
    assert agent.gossip.diagnose.await_count == UNCHECKED_MAX


@in_virtual_time
async def test_rival_is_saved_although_its_servers_name_is_not_valid_utf_8():
    agent = await Server().start()
    await agent.see(HOLDER, replace(SECOND, name="\udcff.dc2"))
    agent.restart_guard()
    assert agent.guard.contested() == {"dc2": [("c",), ("d",)]}


@in_virtual_time
async def test_upgraded_server_that_meets_the_rival_first_waits_for_the_holder():
    agent = await Server().start()
    agent.disk.data_dir.commit({FILE: b'{"by_name": {"dc2": [["c"], ["d"]]}}'})
    agent.restart_guard()
    await agent.see(SECOND)
    assert agent.guard.excluded == {SECOND.name}


@in_virtual_time
async def test_lost_server_of_another_datacenter_does_not_block_a_handover():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND, server(5, "e", "dc3"))
    agent.pool.force_leave(HOLDER.name, prune=False)
    await agent.see(SECOND)
    assert agent.guard.excluded == set()


@in_virtual_time
async def test_handover_is_not_advised_before_a_restarted_server_has_reconnected():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    agent.restart_guard()
    await agent.see(SECOND)
    assert agent.guard.conflicts() == {}


@in_virtual_time
async def test_handover_to_a_clone_is_advised_only_during_the_outage_in_which_it_was_kept_out():
    agent = await Server().start()
    await agent.see(HOLDER, SECOND)
    agent.pool.force_leave(SECOND.name, prune=False)
    await agent.see(FAILED_HOLDER)
    agent.guard.admit_member(replace(SECOND, name=HOLDER.name))
    await asyncio.sleep(2 * RETRY_S)
    assert "dc2" in agent.guard.conflicts()
    await agent.see(HOLDER)
    await agent.see(FAILED_HOLDER)
    assert agent.guard.conflicts() == {}
