"""Events, queries, keys and forced leaves between members on real sockets."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

import pytest

from gossip import (
    Event,
    KeyOperation,
    LamportTime,
    MemberName,
    MemberStatus,
    QueryAnswer,
    QueryAnswered,
    QueryCall,
    QueryFinished,
    QueryOptions,
    QueryReceived,
    StateError,
    UserEventReceived,
)
from gossip.driver.keys import KeyManager
from gossip.serf.events import QueryId
from gossip.wire import encode_serf
from gossip.wire.messages import KeyResponse
from tests.gossip.driver.pool import PATIENT, Witness, started
from tests.support.patience import until

OLD, NEW = b"o" * 16, b"n" * 32
PATIENT_QUERIES = replace(PATIENT, serf=replace(PATIENT.serf, query_timeout_mult=500))
"""Raises the probe timeout and the default query timeout, so that a slow member still responds."""


async def join_all(first: Witness, *others: Witness) -> None:
    for other in others:
        await other.gossip.join([first.where])
    everybody = [first, *others]
    await until(lambda: all(len(m.gossip.members()) == len(everybody) for m in everybody))


def answering(witness: Witness, payload: bytes) -> None:
    """Make a member respond to every query with `payload`."""

    def on_event(event: Event) -> None:
        if isinstance(event, QueryReceived):
            witness.gossip.respond(event.query, payload)

    witness.on_event = on_event


async def test_user_event_reaches_all_members() -> None:
    async with started("a", host="127.0.0.1") as a, started("b", host="127.0.0.2") as b:
        await join_all(a, b)
        ltime = b.gossip.user_event("deploy", b"v1")
        expected = [UserEventReceived("deploy", b"v1", ltime)]
        await until(lambda: a.of(UserEventReceived) == expected)
        assert b.of(UserEventReceived) == expected


@pytest.mark.parametrize("payload", ["vé", bytearray("vé".encode()), memoryview("vé".encode())])
async def test_user_event_payload_is_delivered_once_as_bytes(payload) -> None:
    async with started("a") as a, started("b") as b:
        await join_all(a, b)
        a.gossip.user_event("deploy", payload)
        await until(lambda: b.of(UserEventReceived))
        await b.gossip.join([a.where], replay=True)
        payloads = [event.payload for one in (a, b) for event in one.of(UserEventReceived)]
        assert list(map(repr, payloads)) == [repr("vé".encode())] * 2


@pytest.mark.parametrize("payload", [{"version": 2}, [1], 2, None])
async def test_user_event_with_another_payload_type_is_rejected_without_effect(payload) -> None:
    async with started("a") as a:
        clocks = a.gossip.clocks
        with pytest.raises(TypeError, match="bytes-like"):
            a.gossip.user_event("deploy", payload)
        assert (a.of(UserEventReceived), a.gossip.clocks) == ([], clocks)


async def test_only_matching_members_respond_to_a_query() -> None:
    async with (
        started("a", host="127.0.0.1", config=PATIENT, keys=[OLD]) as a,
        started("b", host="127.0.0.2", config=PATIENT, keys=[OLD], tags={"role": "db"}) as b,
        started("c", host="127.0.0.3", config=PATIENT, keys=[OLD], tags={"role": "web"}) as c,
    ):
        await join_all(a, b, c)
        for witness in (a, b, c):
            answering(witness, witness.gossip.local.name.encode())
        options = QueryOptions(tags={"role": "^db$"}, wants_acks=True, timeout_s=1.0)
        call = a.gossip.query("load", options=options)
        assert [answer async for answer in call] == [QueryAnswer(MemberName("b"), b"b")]
        assert call.acked == ["b"]
        call = b.gossip.query("load", options=QueryOptions(timeout_s=1.0))
        answers = {answer.member: answer.payload for answer in await call.finished()}
        assert answers == {"a": b"a", "b": b"b", "c": b"c"}


async def test_closing_a_query_ends_iteration_early() -> None:
    async with started("a", host="127.0.0.1") as a:
        answering(a, b"x")
        call = a.gossip.query("load", options=QueryOptions(timeout_s=600))
        async for answer in call:
            assert answer.payload == b"x"
            call.close()


async def test_closing_the_member_ends_its_queries() -> None:
    async with started("a", host="127.0.0.1") as a:
        call = a.gossip.query("load", options=QueryOptions(timeout_s=600))
        waiting = asyncio.create_task(call.finished())
        await asyncio.sleep(0)
        await a.gossip.close()
        assert await waiting == []
        with pytest.raises(StateError):
            a.gossip.query("load")


async def test_keys_are_rotated_across_the_pool() -> None:
    saved: list[list[bytes]] = []

    async def save(keys: Sequence[bytes]) -> None:
        saved.append([*keys])

    async with (
        started("a", host="127.0.0.1", config=PATIENT_QUERIES, keys=[OLD], save_keys=save) as a,
        started("b", host="127.0.0.2", config=PATIENT_QUERIES, keys=[OLD]) as b,
        started("c", host="127.0.0.3", config=PATIENT_QUERIES, keys=[OLD]) as c,
    ):
        await join_all(a, b, c)
        for operation, key in (
            (KeyOperation.INSTALL, NEW),
            (KeyOperation.USE, NEW),
            (KeyOperation.REMOVE, OLD),
        ):
            report = await b.gossip.change_keys(operation, key)
            assert (report.members, report.answers, report.failures) == (3, 3, {})
        report = await c.gossip.change_keys(KeyOperation.LIST)
        assert report.is_complete
        assert list(report.keys.values()) == [3]
        assert report.keys == report.primary_keys
        assert saved == [[OLD, NEW], [NEW, OLD], [NEW]]
        # Gossip still works with the new key.
        ltime = a.gossip.user_event("after", b"")
        await until(lambda: c.of(UserEventReceived) == [UserEventReceived("after", b"", ltime)])


async def test_key_report_names_members_on_which_the_operation_failed() -> None:
    async with (
        started("a", host="127.0.0.1", keys=[OLD, NEW]) as a,
        started("b", host="127.0.0.2", keys=[OLD]) as b,
    ):
        await join_all(a, b)
        report = await a.gossip.change_keys(KeyOperation.USE, NEW)
        assert (report.answers, list(report.failures)) == (2, ["b"])
        # No member has switched keys, because b would be cut off.
        listed = await b.gossip.change_keys(KeyOperation.LIST)
        assert list(listed.primary_keys.values()) == [2]
        report = await a.gossip.change_keys(KeyOperation.REMOVE, OLD)
        assert "primary" in report.failures[MemberName("b")]
        assert not report.is_complete


async def test_key_is_removed_nowhere_while_one_member_encrypts_with_it() -> None:
    async with (
        started("a", host="127.0.0.1", keys=[NEW, OLD]) as a,
        started("b", host="127.0.0.2", keys=[OLD, NEW]) as b,
    ):
        await join_all(a, b)
        report = await a.gossip.change_keys(KeyOperation.REMOVE, OLD)
        assert report.failures == {"b": "the primary key cannot be removed"}
        listed = await a.gossip.change_keys(KeyOperation.LIST)
        assert list(listed.keys.values()) == [2, 2]


async def test_keyring_is_unchanged_if_saving_fails() -> None:
    async def save(_keys: Sequence[bytes]) -> None:
        raise OSError("disk full")

    async with started("a", host="127.0.0.1", keys=[OLD], save_keys=save) as a:
        report = await a.gossip.change_keys(KeyOperation.INSTALL, NEW)
        assert "disk full" in report.failures[MemberName("a")]
        listed = await a.gossip.change_keys(KeyOperation.LIST)
        assert len(listed.keys) == 1


async def test_key_report_names_the_member_that_does_not_answer() -> None:
    async def hang(_keys: Sequence[bytes]) -> None:
        await asyncio.Event().wait()

    async with (
        started("a", host="127.0.0.1", keys=[OLD]) as a,
        started("b", host="127.0.0.2", keys=[OLD], save_keys=hang) as b,
    ):
        await join_all(a, b)
        report = await a.gossip.change_keys(KeyOperation.INSTALL, NEW)
        assert report.unanswered == ("b",)


async def test_response_of_an_unlisted_member_does_not_replace_a_missing_one() -> None:
    query = QueryId(LamportTime(1), 1)
    call = QueryCall(query, end=lambda _query: None)
    for member in ("a", "new"):
        call.take(QueryAnswered(query, MemberName(member), encode_serf(KeyResponse(True))))
    call.take(QueryFinished(query))
    keys = KeyManager(None, None, lambda *_: (call, {MemberName("a"), MemberName("silent")}))
    report = await keys.change(KeyOperation.INSTALL, NEW, 0)
    assert (report.is_complete, report.unanswered) == (False, ("silent",))


async def test_key_operations_fail_without_encryption() -> None:
    async with started("a", host="127.0.0.1") as a:
        report = await a.gossip.change_keys(KeyOperation.LIST)
        assert "encryption not enabled" in report.failures[MemberName("a")]


async def test_force_leave_marks_a_failed_member_left_or_prunes_it() -> None:
    async with started("a", host="127.0.0.1") as a, started("b", host="127.0.0.2") as b:
        async with started("c", host="127.0.0.3") as c:
            await join_all(a, b, c)
        await until(lambda: b.statuses().get("c") is MemberStatus.FAILED)
        await until(lambda: a.statuses().get("c") is MemberStatus.FAILED)
        a.gossip.force_leave(MemberName("c"))
        assert a.statuses()["c"] is MemberStatus.LEFT
        await until(lambda: b.statuses().get("c") is MemberStatus.LEFT)
        b.gossip.force_leave(MemberName("c"), prune=True)
        assert "c" not in b.statuses()
        await until(lambda: "c" not in a.statuses())


async def test_alive_member_refutes_force_leave() -> None:
    async with started("a", host="127.0.0.1") as a, started("b", host="127.0.0.2") as b:
        await join_all(a, b)
        a.gossip.force_leave(MemberName("b"))
        assert a.statuses()["b"] is MemberStatus.LEAVING
        await until(lambda: a.statuses()["b"] is MemberStatus.ALIVE)


async def test_restarted_member_receives_missed_events_once() -> None:
    async with started("a", host="127.0.0.1") as a:
        async with started("b", host="127.0.0.2") as b:
            await join_all(a, b)
            a.gossip.user_event("deploy", b"before")
            await until(lambda: b.of(UserEventReceived))
            clocks = b.gossip.clocks
        ltime = a.gossip.user_event("deploy", b"missed")
        async with started("b", host="127.0.0.2", incarnation=2, clocks=clocks) as b:
            await b.gossip.join([a.where], replay=True)
            missed = UserEventReceived("deploy", b"missed", ltime)
            assert b.of(UserEventReceived) == [missed]
            # An event that is still queued could reach a new member before its join completes.
            await until(lambda: not a.gossip.stats()["event_queue"])
        async with started("c", host="127.0.0.3") as c:
            await c.gossip.join([a.where])
            assert c.of(UserEventReceived) == []
            # Its clock has caught up, so the others accept its events as new.
            assert c.gossip.user_event("new", b"") > ltime
            await until(lambda: len(a.of(UserEventReceived)) == 3)
