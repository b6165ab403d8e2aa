"""User events as Consul sends them (gossip protocol, 12)."""

import sys
from unittest.mock import Mock

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip import LamportTime, TooLargeError, UserEventReceived
from gossip.errors import StateError
from svcmesh.catalog.records import ServiceRecord
from svcmesh.cluster.lan.events import (
    EVENTS_RETAINED,
    UserEvent,
    UserEventError,
    UserEvents,
    check_user_event,
    decode_user_event_untrusted,
    encode_user_event,
)
from svcmesh.errors import DecodeError

ID = "e4993063-2c7d-e2f6-d781-96fdbe6750ca"
RECORDED = bytes.fromhex(
    "84a24944d92463313630623631632d366639302d313161382d633061382d613738306539613766653534"
    "a16ea3666f6fa170c40568656c6c6fa17601"
)
"""What a Consul 1.8.7 agent sent for `consul event -name foo hello`."""


def received(event: UserEvent, ltime: int = 7) -> UserEventReceived:
    name = f"consul:event:{event.name}"
    return UserEventReceived(name, encode_user_event(event), LamportTime(ltime))


def events_of(*services: ServiceRecord) -> UserEvents:
    return UserEvents(node="web-1", services=lambda: services, send=lambda _, __: 1)


def test_recorded_consul_event_round_trips() -> None:
    event = decode_user_event_untrusted(RECORDED, ltime=2)
    expected = UserEvent("c160b61c-6f90-11a8-c0a8-a780e9a7fe54", "foo", b"hello", ltime=2)
    assert event == expected
    assert encode_user_event(event) == RECORDED


def test_event_index_matches_consul() -> None:
    assert UserEvent(ID, "foo2").index == 3681875895361647164


@pytest.mark.parametrize(
    ("filters", "is_taken"),
    [
        ({}, True),
        ({"node_filter": "web"}, True),
        ({"node_filter": "^eb"}, False),
        ({"service_filter": "^redis$"}, True),
        ({"service_filter": "web"}, True),
        ({"service_filter": "postgres"}, False),
        ({"service_filter": "redis", "tag_filter": "^prim"}, True),
        ({"service_filter": "redis", "tag_filter": "canary"}, False),
        ({"service_filter": "web", "tag_filter": "prim"}, False),
        ({"node_filter": "db", "service_filter": "redis"}, False),
    ],
)
def test_receiver_applies_filters(filters: dict[str, str], is_taken: bool) -> None:
    events = events_of(ServiceRecord("r1", "redis", ("primary", "v2")), ServiceRecord("w1", "web"))
    event = replace(UserEvent(ID, "deploy"), **filters)
    events.receive(received(event))
    assert bool(events.recent()) is is_taken


def test_unfiltered_event_does_not_import_re2(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "re2", None)
    assert events_of().fire("deploy", b"").ltime == 1


def test_recent_events_are_buffered_in_order_and_filtered_by_name() -> None:
    events = events_of()
    for number in range(EVENTS_RETAINED + 10):
        events.receive(received(UserEvent(ID, f"e{number % 2}", b"%d" % number), ltime=number))
    assert [event.ltime for event in events.recent()] == [*range(10, EVENTS_RETAINED + 10)]
    assert {event.name for event in events.recent("e1")} == {"e1"}
    assert events.recent("nothing") == []


def test_plain_serf_events_are_ignored() -> None:
    events = events_of()
    events.receive(UserEventReceived("deploy", RECORDED, LamportTime(1)))
    assert events.recent() == []


def test_a_watch_is_called_for_each_event_until_it_is_cancelled() -> None:
    events, calls = events_of(), list[int]()
    cancel = events.watch(lambda: calls.append(1))
    events.receive(received(UserEvent(ID, "a")))
    events.receive(received(UserEvent(ID, "b")))
    cancel()
    cancel()
    events.receive(received(UserEvent(ID, "c")))
    assert len(calls) == 2


@pytest.mark.parametrize(
    ("event", "text"),
    [
        (UserEvent(ID, ""), "Event name missing"),
        (
            UserEvent(ID, "x", tag_filter="a"),
            "Cannot provide tag filter without service filter",
        ),
        (
            UserEvent(ID, "x", node_filter="("),
            "Invalid node filter: error parsing regexp: missing closing ): `(`",
        ),
        (
            UserEvent(ID, "x", service_filter="web", tag_filter="("),
            "Invalid tag filter: error parsing regexp: missing closing ): `(`",
        ),
    ],
)
def test_invalid_event_is_rejected_with_consul_error_text(event: UserEvent, text: str) -> None:
    with pytest.raises(UserEventError) as error:
        check_user_event(event)
    assert str(error.value) == text


def test_received_event_with_invalid_filter_is_logged_and_dropped(caplog) -> None:
    events = events_of()
    events.receive(received(UserEvent(ID, "x", node_filter="(")))
    assert events.recent() == []
    assert "user-event-filter" in caplog.text


def test_unsupported_version_is_rejected() -> None:
    with pytest.raises(DecodeError) as error:
        decode_user_event_untrusted(encode_user_event(UserEvent(ID, "x", version=2)), ltime=1)
    assert error.value.reason == "user-event-version"


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_an_event_or_malformed(payload: bytes) -> None:
    try:
        event = decode_user_event_untrusted(payload, ltime=1)
    except DecodeError:
        return
    assert event.version == 1


texts = st.text(max_size=10)


@given(
    st.builds(
        UserEvent,
        st.uuids().map(str),
        texts,
        st.binary(max_size=20),
        texts,
        texts,
        texts,
        ltime=st.just(5),
    )
)
def test_events_round_trip(event: UserEvent) -> None:
    assert decode_user_event_untrusted(encode_user_event(event), ltime=5) == event


@pytest.mark.parametrize("field", [{"ID": "not a UUID"}, {"p": 5}, {"n": 5}])
def test_field_of_the_wrong_type_is_rejected(field):
    with pytest.raises(DecodeError):
        decode_user_event_untrusted(msgpack.packb({"ID": ID, "v": 1} | field), ltime=1)


@pytest.mark.parametrize(
    ("name", "error"),
    [("", None), ("deploy", TooLargeError("large")), ("deploy", StateError("leaving"))],
)
def test_event_that_cannot_be_sent_is_an_error(name, error):
    with pytest.raises(UserEventError):
        UserEvents(node="n", services=tuple, send=Mock(side_effect=error)).fire(name, b"")
