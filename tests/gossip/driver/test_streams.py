"""The errors and limits of TCP streams, on in-memory sockets."""

import asyncio
import errno
from collections import Counter
from functools import partial
from unittest.mock import Mock

import pytest

from gossip import Address, Keyring, PoolConfig
from gossip.driver import streams
from gossip.driver.drops import DropLog
from gossip.driver.sockets import AddressFamily
from gossip.driver.streams import NoResponseError, StreamFailedError, Streams, spawn
from gossip.wire import StreamDecoder, StreamEncoder
from gossip.wire.limits import STREAMS_MAX
from gossip.wire.messages import Ack, ErrorReply, Ping, PushPull, UserMessage
from tests.gossip.driver.network import CLIENT, drops, encoded, now, on_network, settle
from tests.gossip.machines import node

PEER = Address("127.0.0.50", 7946)
PING, ACK = encoded(Ping(7, "a")), encoded(Ack(7))
LARGE_STATE = PushPull(False, tuple(map(node, range(257))))


def new_streams(network, prepare_push_pull=lambda _: ()):
    return Streams(
        network.listen(CLIENT)[0],
        AddressFamily(CLIENT.host),
        encoder=StreamEncoder(PoolConfig(), None, new_nonce=bytes),
        new_decoder=partial(StreamDecoder, PoolConfig(), None),
        handle_request=lambda *_: None,
        prepare_push_pull=prepare_push_pull,
        timeout_s=10,
        counters=Counter(),
        drops=DropLog(Counter()),
    )


async def failure(network, to=PEER):
    with pytest.raises(StreamFailedError) as raised:
        await new_streams(network).exchange(to, Ping(7, "b"), deadline_at=3)
    return raised.value


@on_network
@pytest.mark.parametrize(
    ("reply", "reason", "text"),
    [
        ([], "timeout", f"read tcp {PEER}: i/o timeout"),
        ([b""], "closed", "connection closed"),
        ([ACK[:3], b""], "closed", "connection closed"),
        ([ConnectionResetError()], "closed", "connection closed"),
        ([encoded(ErrorReply("no"))], "remote error: no", "remote error: no"),
        ([PING], "unknown-type", "type 0 in a stream"),
        ([OSError(errno.EACCES, "")], "read tcp", "permission denied"),
        ([OSError("no errno")], "read tcp", "no errno"),
    ],
)
async def test_failed_exchange_gives_its_reason_and_closes_the_socket(network, reply, reason, text):
    network.answer(PEER, *reply)
    error = await failure(network)
    assert type(error) is StreamFailedError
    assert error.reason.startswith(reason)
    assert str(error).endswith(text)
    assert network.sockets[-1].peer.is_closed


@on_network
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (TimeoutError(), NoResponseError),
        (OSError(errno.EHOSTUNREACH, ""), NoResponseError),
        (ConnectionRefusedError(), StreamFailedError),
        (OSError(errno.EPERM, ""), StreamFailedError),
    ],
)
async def test_host_is_silent_only_if_nothing_answers_the_handshake(network, error, expected):
    asyncio.get_running_loop().sock_connect = Mock(side_effect=error)
    assert type(await failure(network)) is expected


@on_network
async def test_host_is_not_silent_if_the_handshake_finished_during_a_local_stall(network):
    async def connect_unnoticed(sock, to):
        await sock.connect(to)
        await asyncio.Future()

    network.answer(PEER)
    asyncio.get_running_loop().sock_connect = connect_unnoticed
    assert (type(await failure(network)), now()) == (StreamFailedError, 3)


@on_network
@pytest.mark.parametrize(
    ("to", "reason"),
    [
        (Address("::1", 7946), "unreachable"),
        (PEER._replace(port=0), "unreachable"),
        (PEER, "no socket"),
    ],
)
async def test_local_obstacle_is_not_blamed_on_the_peer(network, monkeypatch, to, reason):
    no_descriptors = Mock(side_effect=OSError(errno.EMFILE, ""))
    monkeypatch.setattr(AddressFamily, "new_stream_socket", no_descriptors)
    assert (await failure(network, to)).reason == reason


@on_network
async def test_one_way_message_lets_other_callbacks_run_and_awaits_no_reply(network):
    seen = []
    listener = network.listen(PEER)[0]
    listener.watch(lambda: seen.extend(listener.accept()[0].inbox))
    await new_streams(network).deliver(PEER, LARGE_STATE, deadline_at=3)
    assert 0 < len(b"".join(seen)) < len(encoded(LARGE_STATE))


@on_network
async def test_member_list_is_prepared_with_a_pause_after_each_step(network):
    times = []
    network.answer(PEER, encoded(LARGE_STATE))
    dialer = new_streams(network, lambda _: (times.append(now()) for _ in range(3)))
    assert await dialer.exchange(PEER, Ping(7, "b"), deadline_at=3) == LARGE_STATE
    assert len(set(times)) == 3


@on_network
async def test_peer_whose_data_is_always_ready_does_not_delay_other_streams(network):
    a = await network.start()
    fast = network.connect(a, *(bytes([byte]) for byte in encoded(UserMessage(b"\x80" * 99))))
    other = network.connect(a, PING)
    for _ in range(10):
        await asyncio.sleep(0)
    assert (other.is_closed, fast.is_closed) == (True, False)


@on_network
@pytest.mark.parametrize(
    ("chunks", "reason"),
    [
        ([b""], "stream-unused"),
        ([ConnectionResetError()], "stream-unused"),
        ([PING[:3], b""], "stream-cut"),
        ([PING[:3], ConnectionResetError()], "stream-broken"),
        ([PING[:3]], "stream-timeout"),
        ([encoded(PushPull(False, (node(1)._replace(addr=b"1"),)))], "bad-address"),
    ],
)
async def test_faulty_incoming_stream_is_counted_and_closed(network, chunks, reason):
    a = await network.start()
    stream = network.connect(a, *chunks)
    await asyncio.sleep(10.1)
    assert (drops(a), stream.is_closed) == ({reason: 1}, True)


@on_network
async def test_connections_above_the_limit_are_closed_until_another_ends(network):
    a = await network.start()
    opened = [network.connect(a) for _ in range(STREAMS_MAX + 2)]
    await settle()
    assert [one.is_closed for one in opened] == [False] * STREAMS_MAX + [True, True]
    assert drops(a) == {"too-many-streams": 2}
    opened[0].put(PING)
    await settle()
    later = network.connect(a, PING)
    await settle()
    assert [*later.peer.inbox] == [ACK, b""]


@on_network
async def test_memory_limit_covers_all_streams_that_are_still_being_read(network, monkeypatch):
    monkeypatch.setattr(streams, "HELD_BYTES_MAX", len(PING))
    a = await network.start()
    for rounds in (1, 2):
        first = network.connect(a, PING[:1], PING[1:-1])
        await settle()
        network.connect(a, PING[:2])
        await settle()
        first.put(PING[-1:])
        await settle()
        assert (first.peer.inbox[0], drops(a)) == (ACK, {"stream-memory": rounds})


@on_network
@pytest.mark.parametrize(("number", "pauses"), [(errno.EMFILE, 1), (errno.ECONNABORTED, 0)])
async def test_accepting_pauses_after_an_error_unless_the_peer_aborted(network, number, pauses):
    a = await network.start()
    network.listeners[a.gossip.address].put(OSError(number, ""))
    stream = network.connect(a, PING)
    await settle()
    assert (a.gossip.counters["accept_errors"], stream.is_closed) == (pauses, not pauses)
    await asyncio.sleep(streams.ACCEPT_PAUSE_S)
    assert stream.peer.inbox[0] == ACK


@on_network
async def test_member_that_is_closed_during_a_pause_does_not_resume_accepting(network):
    a = await network.start()
    listener = network.listeners[a.gossip.address]
    listener.put(OSError(errno.EMFILE, ""))
    await settle()
    await a.gossip.close()
    await asyncio.sleep(1)
    assert listener.reader is None


@on_network
async def test_rejected_stream_gets_an_error_and_is_drained_within_limits(network):
    a = await network.start(keyring=Keyring([bytes(16)]))
    endless = network.connect(a, PING, bytes(streams.LINGER_BYTES_MAX), b"unread")
    silent, ended = network.connect(a, PING), network.connect(a, PING, b"")
    await settle()
    assert [one.is_closed for one in (endless, silent, ended)] == [True, False, True]
    assert [*endless.inbox] == [b"unread"]
    assert [*map(bool, silent.peer.inbox)] == [True, True, False]  # Header, error, end of stream.
    await asyncio.sleep(streams.LINGER_S)
    assert (silent.is_closed, drops(a)) == (True, {"not-encrypted": 3})


@on_network
async def test_both_ends_count_a_stream_and_its_bytes(network):
    a, b = (one.gossip.counters for one in await network.pool("ab"))
    assert (a["streams_in"], b["streams_out"]) == (1, 1)
    assert a["stream_bytes_in"] == b["stream_bytes_out"] > 0


async def test_background_task_that_fails_is_logged_and_forgotten(caplog):
    async def fail():
        raise ValueError("broken")

    tasks = set()
    await asyncio.wait([spawn(fail(), tasks)])
    assert (tasks, [one.name for one in caplog.records]) == (set(), ["gossip"])
