"""`Gossip` passes each call, timer and socket event to its state machine, in virtual time."""

import asyncio
import weakref
from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest

from gossip import (
    Address,
    ConfigError,
    Gossip,
    GossipConfig,
    Keyring,
    MemberJoined,
    MemberStatus,
    PoolConfig,
    QueryOptions,
    SerfConfig,
    StateError,
    SwimConfig,
    TooLargeError,
)
from gossip.driver import runtime
from gossip.driver.loop_monitor import TICK_S
from gossip.serf import Serf
from gossip.serf.events import KeyOperation, QueryReceived, UserEventReceived
from gossip.serf.reconciliation import HostFailed
from gossip.swim.drops import TCP_PING_ONLY
from gossip.swim.tcp_ping import NO_RESPONSE
from gossip.types import Peer
from gossip.wire.messages import UserMessage
from tests.gossip.driver.network import (
    CLIENT,
    LATENCY_S,
    drops,
    encoded,
    now,
    on_network,
    settle,
)
from tests.gossip.machines import node

OLD_KEY, NEW_KEY = b"o" * 16, b"n" * 16


class TestLifecycle:
    @on_network
    @pytest.mark.parametrize(
        ("argument", "value"),
        [
            *(("config", SwimConfig()), ("name", b"a"), ("name", ""), ("incarnation", 0)),
            *(("bind", "127.0.0.1"), ("bind", Address("host", 1)), ("advertise", "127.0.0.1")),
            *(("keyring", [OLD_KEY]), ("on_event", None), ("on_event", asyncio.sleep)),
        ],
    )
    async def test_invalid_argument_leaves_no_socket_open(self, network, argument, value):
        with pytest.raises(ConfigError, match=f"^{argument}: "):
            await network.start(**{argument: value})
        assert all(sock.is_closed for sock in network.sockets)

    @on_network
    @pytest.mark.parametrize(("port", "expected"), [(0, 7946), (9, 9)])
    async def test_advertised_port_defaults_to_the_bound_one(self, network, port, expected):
        a = await network.start(advertise=CLIENT._replace(port=port), tags={"role": "web"})
        local = a.gossip.local
        assert (local.address, local.tags) == ((CLIENT.host, expected), {"role": "web"})

    @on_network
    async def test_member_leaves_and_closes_at_the_end_of_its_block(self, network):
        a, b = await network.pool("ab")
        async with b.gossip:
            pass
        assert a.statuses()["b"] is MemberStatus.LEFT
        assert network.udp[b.gossip.address].is_closed

    @on_network
    async def test_closing_ends_all_waiting_calls_tasks_sockets_and_timers(self, network):
        a = await network.start()
        stream = network.connect(a)
        a.gossip.send_payload(CLIENT, b"\x80", by_stream=True)
        waiting = asyncio.gather(a.gossip.query("q").finished(), a.gossip.leave())
        await settle()
        await a.gossip.close()
        assert [one for one in network.sockets if one.reader or not one.is_closed] == [stream.peer]
        await waiting
        assert now() < 0.1
        a.events.clear()
        a.gossip.reconnect([])
        a.gossip.apply_reports([HostFailed(node(1), 1)], source=CLIENT)
        asyncio.get_running_loop().skip(5)
        await asyncio.sleep(20)
        assert a.events == []

    @on_network
    @pytest.mark.parametrize(
        ("method", "arguments"),
        [
            (Gossip.join, [[]]),
            (Gossip.diagnose, ["a"]),
            (Gossip.set_tags, [{}]),
            (Gossip.user_event, ["deploy", b""]),
            (Gossip.query, ["load"]),
            (Gossip.respond, [None, b""]),
            (Gossip.change_keys, [KeyOperation.LIST]),
            (Gossip.force_leave, ["b"]),
        ],
    )
    async def test_closed_member_rejects_calls_except_to_leave(self, network, method, arguments):
        a = await network.start()
        await a.gossip.close()
        await a.gossip.leave()
        assert a.statuses() == {"a": MemberStatus.ALIVE}
        with pytest.raises(StateError, match="is closed"):
            await method(a.gossip, *arguments)


class TestBroadcasts:
    @on_network
    async def test_tags_and_events_reach_a_quiet_pool_within_a_gossip_interval(self, network):
        a, b = await network.pool("ab", GossipConfig(swim=SwimConfig(probe_interval_s=60)))
        await asyncio.sleep(3)
        a.gossip.set_tags({"role": "web"})
        a.gossip.user_event("deploy", b"")
        await asyncio.sleep(0.21)
        assert b.gossip.member("a").tags == {"role": "web"}
        assert a.of(UserEventReceived) == b.of(UserEventReceived) != []

    @on_network
    @pytest.mark.parametrize(
        ("keys", "encrypts"), [([], True), ([OLD_KEY], True), ([OLD_KEY], False)]
    )
    async def test_largest_event_fills_a_datagram_after_encryption(self, network, keys, encrypts):
        pool = PoolConfig(verify_incoming=False, verify_outgoing=encrypts)
        config = GossipConfig(pool=pool, serf=SerfConfig(event_bytes_max=2000))
        a, _ = await network.pool("ab", config, keyring=Keyring(keys) if keys else None)
        for size in range(1400, 1200, -1):
            with suppress(TooLargeError):
                a.gossip.user_event("deploy", bytes(size))
                break
        await asyncio.sleep(3)
        assert 1380 < max(map(len, network.datagrams)) <= 1400

    @on_network
    async def test_query_yields_each_response_as_it_arrives_and_only_once(self, network):
        a, b = await network.pool("ab")
        call = a.gossip.query("load", options=QueryOptions(wants_acks=True, timeout_s=5))
        first = asyncio.ensure_future(anext(call))
        await asyncio.sleep(1)
        for member in (a, b):
            member.gossip.respond(member.of(QueryReceived)[0].query, b"low")
        assert ((await first).member, call.acked, round(now())) == ("a", ["a", "b"], 1)
        assert ([one.member for one in await call.finished()], round(now())) == (["b"], 5)
        assert [one async for one in call] == []

    @on_network
    async def test_closed_query_finishes_at_once_and_is_released(self, network):
        call = (await network.start()).gossip.query("load")
        call.close()
        assert (await call.finished(), now()) == ([], 0)
        reference = weakref.ref(call)
        del call
        assert reference() is None

    @on_network
    async def test_key_change_does_not_wait_for_a_member_that_has_left(self, network):
        save = AsyncMock()
        a, b, _ = await network.pool("abc", keyring=Keyring([OLD_KEY]), save_keys=save)
        await b.gossip.leave()
        await b.gossip.close()
        report = await a.gossip.change_keys(KeyOperation.INSTALL, NEW_KEY)
        assert (report.members, report.is_complete) == (2, True)
        save.assert_awaited_with((OLD_KEY, NEW_KEY))


class TestFailureDetection:
    @on_network
    async def test_both_sides_of_a_join_report_the_other_member(self, network):
        joined = [one.of(MemberJoined)[-1].member.name for one in await network.pool("ab")]
        assert joined == ["b", "a"]

    @on_network
    async def test_member_without_udp_stays_alive_by_tcp_pings(self, network):
        a, _ = await network.pool("ab")
        network.mtu_bytes = 0
        await asyncio.sleep(5)
        assert (a.gossip.is_suspect("b"), [*drops(a)]) == (False, [TCP_PING_ONLY])

    @on_network
    @pytest.mark.parametrize("reason", ["refused", NO_RESPONSE, "unexpected reply"])
    async def test_failed_tcp_ping_is_reported_with_its_reason(self, network, monkeypatch, reason):
        a, b = await network.pool("ab")
        await b.gossip.close()
        if reason == NO_RESPONSE:
            del network.listeners[b.gossip.address]
        elif reason == "unexpected reply":
            network.answer(b.gossip.address, encoded(UserMessage(b"\x80")))
        monkeypatch.setattr(Serf, "handle_stream_failed", failed := Mock(return_value=[]))
        await asyncio.sleep(3)
        assert {call.args[1] for call in failed.call_args_list} == {reason}
        assert a.gossip.is_suspect("b")

    @on_network
    @pytest.mark.parametrize("is_heeded", [True, False])
    async def test_refused_datagram_is_checked_by_tcp_at_once_if_heeded(self, network, is_heeded):
        a, b = await network.pool("ab")
        a.gossip.heed_refusals(is_heeded=is_heeded)
        network.udp[a.gossip.address].refusals.append(b.gossip.address)
        network.udp[a.gossip.address].put()
        await settle()
        assert a.gossip.counters["streams_out"] == is_heeded

    @on_network
    @pytest.mark.parametrize(("late_s", "stalls"), [(0.24, 0), (0.26, 1)])
    async def test_lag_is_a_stall_from_a_quarter_of_a_second(self, network, late_s, stalls):
        a = await network.start(config=GossipConfig(swim=SwimConfig(probe_interval_s=60)))
        asyncio.get_running_loop().skip(TICK_S + late_s)
        await settle()
        counters = a.gossip.counters
        assert (counters["stalls"], counters["stalled_ms"]) == (stalls, 260 * stalls)

    @on_network
    async def test_worst_lag_is_reported_for_30_to_60_seconds(self, network):
        a, loop = await network.start(), asyncio.get_running_loop()
        for blocked_s, quiet_s, expected_s in (
            (3, 1, 3),
            (2, 1, 3),
            (0, 28, 3),
            (1, 1, 3),
            (0, 30, 1),
            (2, 61, 0),
        ):
            loop.skip(blocked_s)
            await asyncio.sleep(quiet_s)
            assert round(a.gossip.loop_lag_s) == expected_s

    @on_network
    @pytest.mark.parametrize(("mtu", "size", "lost"), [(1400, 1400, 0), (1399, 1200, 0), (0, 0, 3)])
    async def test_diagnosis_finds_the_largest_datagram_that_passes(self, network, mtu, size, lost):
        a, _ = await network.pool("ab", keyring=Keyring([OLD_KEY]))
        network.mtu_bytes = mtu
        found = await a.gossip.diagnose("b")
        assert (found.datagram_bytes, found.udp_lost, found.tcp_error) == (size, lost, "")
        assert found.udp_rtt_s == (None if lost else pytest.approx(2 * LATENCY_S))

    @on_network
    async def test_diagnosis_counts_neither_late_acks_nor_other_tcp_replies(self, network):
        a, b = await network.pool("ab")
        network.answer(b.gossip.address, encoded(UserMessage(b"\x80")))
        paused = network.udp[b.gossip.address]
        asyncio.get_running_loop().call_later(1.5, paused.watch, paused.reader)
        paused.watch(None)
        found = await a.gossip.diagnose("b")
        assert (found.udp_lost, found.tcp_error) == (1, "the reply is not an ack")

    @on_network
    async def test_acks_of_ordinary_probes_reach_the_state_machine(self, network):
        a, _ = await network.pool("ab")
        await asyncio.sleep(3)
        assert (drops(a), a.gossip.coordinate_news()[1]) == ({}, ["b"])

    @on_network
    async def test_only_a_pool_with_hubs_has_statistics_about_them(self, network):
        plain, hub = await network.start(), await network.start(is_hub=lambda _: True)
        added = hub.gossip.stats().items() - plain.gossip.stats().items()
        assert added == {("dependents", 0), ("relay_overloaded", 0)}


class TestRestart:
    @on_network
    async def test_failures_and_their_history_are_restored(self, network, monkeypatch):
        monkeypatch.setattr(runtime, "time", Mock(time=lambda: 1024 + now()))
        a, b = await network.pool("ab")
        await b.gossip.close()
        await asyncio.sleep(15)
        [(member, failed_utc)], history = a.gossip.failed(), a.gossip.accusations("b")
        restarted = (await network.start()).gossip
        restarted.recall_failed([(member, failed_utc), (a.gossip.local, failed_utc)])
        restarted.recall("b", history)
        assert restarted.failed() == [(member, pytest.approx(failed_utc))]
        assert len(restarted.accusations("b")) == len(history) > 0
        restarted.reap_recalled()
        assert restarted.members() == [restarted.local]

    @on_network
    async def test_known_peers_are_redialed_on_request_unless_forgotten(self, network):
        a, *others = [await network.start(name) for name in "abc"]
        a.gossip.add_known_peers(
            [Peer(one.gossip.local.name, one.gossip.address) for one in others]
        )
        a.gossip.forget_peers(["c"])
        a.gossip.reconnect(["b", "c"])
        await asyncio.sleep(3)
        assert [*a.statuses()] == ["a", "b"]

    @on_network
    async def test_identities_of_known_peers_are_restored(self, network):
        a = await network.start(known_peers=[Peer("b", CLIENT)], known_identities={"b": "host"})
        assert a.gossip.identities() == {"a": "", "b": "host"}

    @on_network
    async def test_failure_that_a_peer_reports_can_be_forced_to_leave(self, network):
        a = await network.start()
        a.gossip.apply_reports([HostFailed(node(1), 1)], source=CLIENT)
        a.gossip.force_leave("m1")
        assert a.statuses()["m1"] is MemberStatus.LEFT
