"""Incremental xDS, with requests as Envoy sends them."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from svcmesh.integrations.xds.delta import DeltaStream
from svcmesh.integrations.xds.messages import CLUSTER, ENDPOINTS, LISTENER, Request, response
from svcmesh.lib.golang.protobuf import (
    MessageError,
    message,
    nested_fields_untrusted,
    text,
    text_untrusted,
)


class Client:
    """A fake Envoy that applies delta responses."""

    is_room, token, client = True, "", "127.0.0.1"
    reserve = Mock()

    def __init__(self) -> None:
        self.has: dict[str, dict[str, str]] = {}
        self.answers = 0

    def send(self, data: bytes) -> None:
        self.answers += 1
        has = self.has.setdefault(text_untrusted(data, 4), {})
        for one in nested_fields_untrusted(data, 2):
            has[text_untrusted(one, 3)] = text_untrusted(one, 1)
        for name in nested_fields_untrusted(data, 6):
            del has[name.decode()]

    def end(self, *_: object) -> None: ...

    def request(self, type_url: str, *names: str, with_versions: bool = False) -> bytes:
        has = self.has.get(type_url, {}) if with_versions else {}
        versions = (message(5, text(1, name), text(2, one)) for name, one in has.items())
        return text(2, type_url) + b"".join((*(text(3, name) for name in names), *versions))


class Inner:
    """A fake `DiscoveryStream` that sends the responses a test specifies."""

    def __init__(self, call: Any, *_: object) -> None:
        self.call, self.taken = call, list[Request]()

    def handle_request(self, request: Request) -> None:
        self.taken.append(request)

    def tell(self, type_url: str, **resources: str) -> None:
        packed = [text(1, name) + text(2, value) for name, value in resources.items()]
        self.call.send(response(type_url, packed, version=1))


Open = Callable[[Client], tuple[DeltaStream, Inner]]


@pytest.fixture
def connect(monkeypatch: pytest.MonkeyPatch) -> Open:
    def connect(client: Client) -> tuple[DeltaStream, Inner]:
        made: list[Inner] = []
        monkeypatch.setattr(
            "svcmesh.integrations.xds.delta.DiscoveryStream",
            lambda *them: made.append(Inner(*them)) or made[0],
        )
        return DeltaStream(client, SimpleNamespace(), None), made[0]

    return connect


def test_only_changed_and_removed_resources_are_sent(connect: Open) -> None:
    client = Client()
    stream, inner = connect(client)
    stream.receive(client.request(CLUSTER, "*"))
    assert inner.taken[0].names == frozenset()
    inner.tell(CLUSTER, a="1", b="1")
    first = dict(client.has[CLUSTER])
    inner.tell(CLUSTER, a="1", c="1")
    assert client.has[CLUSTER].keys() == {"a", "c"}
    assert client.has[CLUSTER]["a"] == first["a"]
    inner.tell(CLUSTER, a="1", c="1")
    assert client.answers == 2


def test_resources_from_a_different_agent_are_removed_after_a_reconnect(connect: Open) -> None:
    client = Client()
    stream, inner = connect(client)
    stream.receive(client.request(LISTENER))
    inner.tell(LISTENER, same="1")
    client.has[LISTENER]["public_listener:0.0.0.0:21000"] = "of another agent"
    stream, inner = connect(client)
    stream.receive(client.request(LISTENER, with_versions=True))
    inner.tell(LISTENER, same="1")
    assert client.has[LISTENER].keys() == {"same"}


def test_names_are_subscribed_and_unsubscribed_incrementally(connect: Open) -> None:
    client = Client()
    stream, inner = connect(client)
    stream.receive(client.request(ENDPOINTS, "a", "b"))
    stream.receive(text(2, ENDPOINTS) + text(3, "c") + text(4, "a"))
    assert inner.taken[-1].names == {"b", "c"}
    # Endpoints missing from a response are not removed.
    inner.tell(ENDPOINTS, b="1")
    inner.tell(ENDPOINTS, c="1")
    assert client.has[ENDPOINTS].keys() == {"b", "c"}


def test_changed_clusters_come_with_their_endpoints(connect: Open) -> None:
    client = Client()
    stream, inner = connect(client)
    stream.receive(client.request(CLUSTER))
    stream.receive(client.request(ENDPOINTS, "a"))
    inner.tell(ENDPOINTS, a="1")
    inner.tell(CLUSTER, a="2")
    before = client.answers
    inner.tell(ENDPOINTS, a="1")
    assert client.answers == before + 1


@pytest.mark.parametrize("odd", [message(3, b"\xff"), message(7, b"\xff")])
def test_malformed_request_is_rejected(connect: Open, odd: bytes) -> None:
    stream, _ = connect(Client())
    with pytest.raises((MessageError, UnicodeDecodeError)):
        stream.receive(text(2, CLUSTER) + odd)
