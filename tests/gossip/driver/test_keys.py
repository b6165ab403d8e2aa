"""Pool-wide keyring operations and their reports, without sockets."""

import asyncio

import pytest

from gossip import (
    KeyOperation,
    KeyReport,
    Keyring,
    LamportTime,
    QueryAnswered,
    QueryCall,
    QueryFinished,
)
from gossip.driver.keys import KeyManager
from gossip.serf.events import QueryId
from gossip.serf.keys import key_text
from gossip.wire import encode_serf
from gossip.wire.crypto import KEY_IN_USE, KEY_MISSING
from gossip.wire.messages import KeyResponse
from tests.gossip.machines import ME, join_intent

OLD, NEW = b"o" * 16, b"n" * 32
DONE = KeyResponse(True)


def listing(*keys, note=""):
    texts = tuple(map(key_text, keys))
    return KeyResponse(True, note, texts, texts[0])


class Pool:
    """Members with fixed responses. A query times out only if a member's response is None."""

    def __init__(self, **responses):
        self.responses, self.operations, self.closed = responses, [], []
        self.keys = KeyManager(None, None, self.send)

    def send(self, operation, _key, _options):
        self.operations.append(operation)
        query = QueryId(LamportTime(1), len(self.operations))
        call = QueryCall(query, end=self.closed.append)
        for member, response in self.responses.items():
            if response is not None:
                call.take(QueryAnswered(query, member, encode_serf(response)))
        if None in self.responses.values():
            call.take(QueryFinished(query))
        return call, set(self.responses)


@pytest.mark.parametrize(
    ("operation", "response", "failure"),
    [
        (KeyOperation.USE, listing(OLD), KEY_MISSING),
        (KeyOperation.USE, listing(OLD, NEW), None),
        (KeyOperation.USE, listing(OLD, note="truncated"), None),
        (KeyOperation.REMOVE, listing(NEW, OLD), KEY_IN_USE),
        (KeyOperation.REMOVE, listing(OLD, NEW), None),
        (KeyOperation.REMOVE, listing(OLD), None),
    ],
)
async def test_key_change_is_sent_only_if_all_members_can_still_communicate(
    operation, response, failure
):
    pool = Pool(a=listing(OLD, NEW), b=response)
    report = await pool.keys.change(operation, NEW, 0)
    assert pool.operations == [KeyOperation.LIST, *[operation] * (failure is None)]
    assert report.failures == ({"b": failure} if failure else {})
    assert report.is_complete is (failure is None)


async def test_operation_ends_its_query_as_soon_as_all_members_have_responded():
    pool = Pool(a=DONE, b=DONE)
    report = await asyncio.wait_for(pool.keys.change(KeyOperation.INSTALL, NEW, 0), 5)
    assert (pool.operations, len(pool.closed)) == ([KeyOperation.INSTALL], 1)
    assert (report, report.silent, report.is_complete) == (KeyReport(2, 2), 0, True)


async def test_silent_members_are_named_and_leave_the_operation_incomplete():
    report = await Pool(c=None, a=DONE, b=None).keys.change(KeyOperation.INSTALL, NEW, 0)
    assert (report.unanswered, report.silent, report.is_complete) == (("b", "c"), 2, False)


async def test_list_counts_the_members_that_have_each_key_and_that_encrypt_with_it():
    pool = Pool(a=listing(OLD, NEW), b=listing(OLD), c=listing(NEW, note="truncated"))
    report, old, new = await pool.keys.change(KeyOperation.LIST, b"", 0), *map(key_text, (OLD, NEW))
    assert (report.keys, report.primary_keys) == ({old: 2, new: 2}, {old: 2, new: 1})
    assert report.notes == {"c": "truncated"}


@pytest.mark.parametrize(
    "payload", [b"\xff", encode_serf(join_intent(ME, 1)), encode_serf(KeyResponse(False, "no"))]
)
def test_negative_or_unreadable_response_is_a_failure(payload):
    report = KeyReport(1)
    report.take_untrusted(ME, payload)
    assert (report.answers, list(report.failures), report.is_complete) == (1, [ME], False)
    assert (report.keys_of, report.notes) == ({}, {})


async def test_keyring_is_saved_after_each_change_and_only_then():
    saved = []

    async def save(keys):
        saved.append(keys)

    keys = KeyManager(Keyring([OLD]), save, None)
    steps = "LIST", "USE", "INSTALL", "INSTALL", "USE", "REMOVE"
    results = [(await keys.apply(KeyOperation[step], NEW)).result for step in steps]
    assert results == [True, False, True, True, True, False]
    assert saved == [(OLD, NEW), (NEW, OLD)]


async def test_keyring_and_saving_the_keyring_are_both_optional():
    keyring = Keyring([OLD])
    assert await KeyManager(keyring, None, None).apply(KeyOperation.INSTALL, NEW) == DONE
    assert keyring.keys == (OLD, NEW)
    assert not (await KeyManager(None, pytest.fail, None).apply(KeyOperation.INSTALL, NEW)).result


async def test_failed_save_rolls_back_its_own_change_but_not_a_concurrent_one():
    keyring, unsaved = Keyring([OLD]), b"u" * 16

    async def save(keys):
        await asyncio.sleep(0)
        if unsaved in keys:
            raise OSError("disk full")

    keys = KeyManager(keyring, save, None)
    installs = (keys.apply(KeyOperation.INSTALL, key) for key in (unsaved, NEW))
    assert [response.result for response in await asyncio.gather(*installs)] == [False, True]
    assert keyring.keys == (OLD, NEW)
