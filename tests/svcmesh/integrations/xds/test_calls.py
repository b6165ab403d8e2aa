"""The gRPC server's framing, flow control, limits and error statuses."""

import asyncio
import socket
from typing import Any
from unittest.mock import Mock

import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.integrations.xds import calls
from svcmesh.integrations.xds.calls import MESSAGE_BYTES_MAX, Call, CallError, Connection
from svcmesh.integrations.xds.messages import ENDPOINTS
from svcmesh.integrations.xds.stream import NAMES_MAX, DiscoveryStream
from svcmesh.lib.golang.protobuf import MessageError, text
from tests.support.builders import new_connection_limiter
from tests.support.garbage import track_new_objects
from tests.support.patience import until

METHOD = "/test/Echo"
BAD = "that (of a\nb) was 100 % bäd"


class Echo:
    message_type = "EchoRequest"

    def __init__(self, call: Call) -> None:
        self._call = call

    def receive(self, message: bytes) -> None:
        if message == b"bad":
            raise CallError(3, BAD)
        if message == b"odd":
            raise MessageError("a number is cut off")
        self._call.send(message)

    def resume(self) -> None:
        self._call.send(b"room again")

    def close(self) -> None:
        """Nothing to release."""


class Client(asyncio.Transport):
    """An `h2` client that also acts as the server's transport."""

    def __init__(self, window: int = 65535, listener=Echo) -> None:
        self.refused: list[str] = []
        bounds = new_connection_limiter()
        self.subject = Connection({METHOD: listener}, bounds, set(), self.refused.append, str)
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self.h2.local_settings = h2.settings.Settings(
            initial_values={h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window}
        )
        self.is_closed = False
        self.data = b""
        self.headers: dict[str, str] = {}
        self.h2.initiate_connection()
        self.subject.connection_made(self)
        self.flush()

    def flush(self) -> None:
        self.subject.data_received(self.h2.data_to_send())

    def call(self, path: str = METHOD, *, stream: int = 1, token: str = "") -> None:
        names = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "a"}
        self.h2.send_headers(stream, [*names.items(), ("x-consul-token", token)])
        self.flush()

    def send(self, message: bytes, *, stream: int = 1) -> None:
        self.h2.send_data(stream, framed(message))
        self.flush()

    # -- for the subject

    def get_extra_info(self, name: str, default: object = None) -> Any:
        return ("127.0.0.1", 1) if name == "peername" else self

    def setsockopt(self, *option: int) -> None:
        """Ignore socket options."""

    def write(self, data: Any) -> None:
        for event in self.h2.receive_data(bytes(data)):
            match event:
                case h2.events.DataReceived():
                    self.data += event.data or b""
                case h2.events.ResponseReceived() | h2.events.TrailersReceived():
                    self.headers.update((str(k), str(v)) for k, v in event.headers or ())

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True

    def get_write_buffer_size(self) -> int:
        return 0


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


def test_fragmented_messages_are_reassembled() -> None:
    client = Client()
    client.call()
    for byte in framed(b"one") + framed(b"two"):
        client.h2.send_data(1, bytes((byte,)))
        client.flush()
    assert client.data == framed(b"one") + framed(b"two")


def test_error_reason_is_percent_encoded() -> None:
    client = Client()
    client.call()
    client.send(b"bad")
    assert client.headers["grpc-message"] == "that (of a%0Ab) was 100 %25 b%C3%A4d"


def test_malformed_message_error_names_the_expected_type() -> None:
    client = Client()
    client.call()
    client.send(b"odd")
    assert client.headers["grpc-message"] == "invalid EchoRequest: a number is cut off"


def test_unknown_method_error_lists_the_supported_methods() -> None:
    client = Client()
    client.call("/other/Method")
    assert client.headers["grpc-status"] == "12"
    assert METHOD in client.headers["grpc-message"]


@pytest.mark.parametrize(
    ("sent", "status", "counted"),
    [
        (framed(b"bad"), "3", []),
        (framed(b"odd"), "3", []),
        (b"\1" + framed(b"compressed")[1:], "12", []),
        (b"\0" + (MESSAGE_BYTES_MAX + 1).to_bytes(4, "big"), "8", ["message"]),
    ],
)
def test_rejected_message_closes_the_call(sent: bytes, status: str, counted: list[str]) -> None:
    client = Client()
    client.call()
    client.h2.send_data(1, sent)
    client.flush()
    assert (client.headers["grpc-status"], client.refused) == (status, counted)


def test_response_waits_for_the_flow_control_window() -> None:
    client = Client(window=8)
    client.call()
    client.send(b"more than eight")
    assert len(client.data) == 8
    client.h2.increment_flow_control_window(100, 1)
    client.flush()
    assert client.data == framed(b"more than eight") + framed(b"room again")


def test_call_continues_when_the_same_data_resets_another_stream() -> None:
    client = Client(window=8)
    client.call()
    client.call(stream=3)
    client.send(b"more than eight", stream=3)
    client.h2.increment_flow_control_window(100, 3)
    client.h2.reset_stream(1)
    client.call(stream=5)
    assert client.data == framed(b"more than eight") + framed(b"room again")


def test_window_update_arriving_with_a_request_resumes_the_listener() -> None:
    client = Client(window=8)
    client.call()
    client.send(b"more than eight")
    client.h2.send_data(1, framed(b"question"))
    client.h2.increment_flow_control_window(100, 1)
    client.flush()
    assert client.data.endswith(framed(b"question") + framed(b"room again"))


def test_already_disconnected_client_is_aborted() -> None:
    class Gone(Client):
        def get_extra_info(self, name: str, default: object = None) -> Any:
            return None if name == "peername" else super().get_extra_info(name)

        abort = Client.close

    assert Gone().is_closed


def test_closed_connection_leaves_no_reference_cycles() -> None:
    with track_new_objects(Connection, Call, Echo, h2.connection.H2Connection) as left:
        client = Client()
        client.call()
        client.send(b"hello")
        client.subject.connection_lost(None)
        del client.subject
        assert left() == [client.h2]


def test_client_that_never_reads_is_closed() -> None:
    client = Client(window=8)
    client.call()
    while "grpc-status" not in client.headers:
        client.send(b"x" * 10_000)
    assert client.headers["grpc-status"] == "8"


@given(st.binary(max_size=200), st.booleans())
def test_arbitrary_bytes_do_not_raise(data: bytes, has_begun: bool) -> None:
    client = Client()
    client.call()
    if has_begun:
        client.subject.data_received(data)
    else:
        Client().subject.data_received(data)


def test_flood_of_frames_is_read_in_small_parts() -> None:
    unknown_frame = b"\0\0\0\xee" + bytes(5)
    flood, parts = h2.connection.H2Connection(), list[int]()
    flood.initiate_connection()
    data = flood.data_to_send() + unknown_frame * 2000

    async def main() -> None:
        done = asyncio.Event()

        class Measured(Connection):
            def data_received(self, part: bytes) -> None:
                parts.append(len(part))
                super().data_received(part)
                if sum(parts) == len(data):
                    done.set()

        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()) as client,
        ):
            client.sendall(data)
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                lambda: Measured({}, new_connection_limiter(), set(), [].append, str),
                listener.accept()[0],
            )
            await asyncio.wait_for(done.wait(), 30)
            transport.abort()
            await asyncio.sleep(0)

    asyncio.run(main())
    assert max(parts) <= 4096


def test_reset_calls_are_not_all_remembered() -> None:
    client = Client()
    streams = range(1, 400, 2)
    for stream in streams:
        client.call(stream=stream)
        client.h2.reset_stream(stream)
    last = streams[-1] + 2
    client.call(stream=last)
    client.send(b"hello", stream=last)
    assert client.data == framed(b"hello")
    assert len(client.subject._h2._closed_streams) < len(streams)


def streams(count):
    return range(1, 2 * count, 2)


def test_client_can_use_one_call_for_each_service_that_it_may_watch():
    client = Client()
    assert client.h2.remote_settings.max_concurrent_streams > NAMES_MAX
    for stream in streams(100):
        client.call(stream=stream)
        client.send(b"hello", stream=stream)
    assert client.data == framed(b"hello") * 100


def test_call_over_the_limit_fails_instead_of_waiting(monkeypatch):
    monkeypatch.setattr(calls, "CALLS_MAX", 3)
    client = Client()
    for stream in streams(4):
        assert client.refused == []
        client.call(stream=stream)
    assert (client.headers["grpc-status"], client.refused) == ("8", ["calls"])


def discovery(call):
    return DiscoveryStream(call, Mock(follow=lambda *_: Mock(packed=b"")), None)


@pytest.mark.parametrize(
    ("listener", "token", "data"),
    [
        pytest.param(Echo, "", framed(bytes(4000))[:-1], id="incomplete requests"),
        pytest.param(Echo, "", framed(bytes(100)) * 38, id="unread responses"),
        pytest.param(Echo, "t" * 4000, b"", id="tokens"),
        pytest.param(
            discovery,
            "",
            framed(b"".join(text(3, f"s{n}") for n in range(15)) + text(4, ENDPOINTS)),
            id="subscriptions",
        ),
    ],
)
def test_calls_share_a_memory_limit_until_they_close(monkeypatch, listener, token, data):
    monkeypatch.setattr(calls, "CONNECTION_BYTES_MAX", 10_000)
    client = Client(window=0, listener=listener)

    def refusals_after_call(stream):
        client.call(stream=stream, token=token)
        client.h2.send_data(stream, data)
        client.flush()
        return len(client.refused)

    assert [*map(refusals_after_call, streams(3))] == [0, 0, 1]
    client.h2.reset_stream(1)
    assert (refusals_after_call(7), client.refused) == (1, ["memory"])


@pytest.mark.parametrize("is_reset", [False, True])
def test_call_has_no_room_until_the_backlog_of_the_connection_is_gone(monkeypatch, is_reset):
    monkeypatch.setattr(calls, "UNSENT_BYTES_MAX", 100)
    client = Client(window=20)
    client.call()
    client.call(stream=3)
    client.send(bytes(200), stream=3)
    assert b"room again" not in client.data
    if is_reset:
        client.h2.reset_stream(3)
    else:
        client.h2.increment_flow_control_window(185, 3)
    client.flush()
    assert client.data.endswith(framed(b"room again"))


async def test_input_is_processed_in_short_steps_while_many_calls_are_open():
    client = Client()
    client.pause_reading, client.resume_reading = Mock(), Mock()
    for stream in streams(100):
        client.call(stream=stream)
    client.send(bytes(1500))
    assert client.data == b""
    await until(lambda: client.data == framed(bytes(1500)))
    assert client.pause_reading.call_count == client.resume_reading.call_count == 2


async def test_postponed_input_is_dropped_when_the_connection_is_lost():
    client = Client()
    client.pause_reading, client.resume_reading = Mock(), Mock()
    for stream in streams(100):
        client.call(stream=stream)
    client.send(bytes(1500))
    client.subject.connection_lost(None)
    await asyncio.sleep(0)
    client.resume_reading.assert_not_called()


def test_open_calls_count_with_their_backlog_and_their_largest_request(monkeypatch):
    monkeypatch.setattr(calls, "UNSENT_BYTES_MAX", 100)
    opened = []
    client = Client(window=0, listener=lambda call: opened.append(call) or Mock())
    client.call()
    client.call(stream=3)
    for size in 500, 1:
        client.send(bytes(size))
    busy, idle = opened
    busy.send(bytes(200))
    assert (idle.is_room, client.subject.reserved_bytes) == (False, 505)

    busy.end(0, "")
    busy.send(bytes(200))
    client.h2.increment_flow_control_window(1000, 1)
    client.flush()
    assert (idle.is_room, client.subject.reserved_bytes, client.data) == (True, 0, b"")
