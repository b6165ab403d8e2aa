"""Sends user events in Consul's format, and buffers the latest events for this node.

They are Serf user events named `consul:event:NAME`, so Consul and svcmesh agents in one pool can
exchange them. The receiver evaluates the filters.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final
from uuid import UUID, uuid4

import msgpack
from msgspec import Struct
from msgspec.structs import replace

from gossip import StateError, TooLargeError, UserEventReceived
from svcmesh.catalog.records import ServiceRecord
from svcmesh.errors import DecodeError, SvcmeshError, limit_exceeded
from svcmesh.lib.golang.regex import GoRegexError, compile_go_regex
from svcmesh.lib.loop.bounded_dict import bounded_cache
from svcmesh.lib.msgpack_decoding import unpack_msgpack_untrusted
from svcmesh.services.definitions.watches import event_index

logger: Final = logging.getLogger("agent.event")

PREFIX: Final = "consul:event:"
EVENTS_RETAINED: Final = 256
FORMAT_VERSION: Final = 1
_TEXT_FIELDS: Final = (b"ID", b"n", b"nf", b"sf", b"tf")


class UserEventError(SvcmeshError):
    """A user event was rejected and not sent. The message matches Consul's."""

    http_status = 500


class UserEvent(Struct, frozen=True):
    """A user event. Filters are Go regular expressions; an empty filter matches everything."""

    id: str
    name: str
    payload: bytes = b""
    node_filter: str = ""
    service_filter: str = ""
    tag_filter: str = ""
    version: int = FORMAT_VERSION
    ltime: int = 0
    """Lamport time, 0 before it is sent."""

    @property
    def index(self) -> int:
        """The blocking query index of an event list that ends with this event."""
        return event_index(self.id)


class UserEvents:
    """Sends user events and buffers the last `EVENTS_RETAINED` for this node, in arrival order.

    Invariant: every buffered event passed its filters on arrival and has a valid ID.
    """

    def __init__(
        self,
        *,
        node: str,
        services: Callable[[], Iterable[ServiceRecord]],
        send: Callable[[str, bytes], int],
    ) -> None:
        """`send` broadcasts a Serf user event and returns its Lamport time."""
        self._node, self._services, self._send = node, services, send
        self._recent: deque[UserEvent] = deque(maxlen=EVENTS_RETAINED)
        self._watches: dict[Callable[[], None], None] = {}

    def recent(self, name: str = "") -> list[UserEvent]:
        """Return the buffered events, oldest first, filtered by `name` unless it is empty."""
        return [event for event in self._recent if not name or event.name == name]

    def watch(self, on_event: Callable[[], None]) -> Callable[[], None]:
        """Call `on_event` for each new event. Return a function that unsubscribes."""
        self._watches[on_event] = None
        return lambda: self._watches.pop(on_event, None)

    def fire(
        self,
        name: str,
        payload: bytes,
        *,
        node_filter: str = "",
        service_filter: str = "",
        tag_filter: str = "",
    ) -> UserEvent:
        """Broadcast a user event to every node, including this one.

        Raises:
            UserEventError: A filter is invalid, the event is too large, or the agent is leaving.
        """
        event = UserEvent(str(uuid4()), name, payload, node_filter, service_filter, tag_filter)
        check_user_event(event)
        try:
            ltime = self._send(PREFIX + name, encode_user_event(event))
        except TooLargeError as error:
            raise limit_exceeded("event", UserEventError(str(error))) from error
        except StateError as error:
            raise UserEventError(str(error)) from error
        return replace(event, ltime=ltime)

    def receive(self, received: UserEventReceived) -> None:
        """Buffer a Serf user event if it is a Consul event whose filters match this node."""
        if not received.name.startswith(PREFIX):
            return
        try:
            event = decode_user_event_untrusted(received.payload, ltime=received.ltime)
            is_for_us = self._is_for_us(event)
        except DecodeError as error:
            logger.warning("cannot decode a user event: %s", ascii(str(error)))
            return
        if is_for_us:
            logger.debug("new event: %s (%s)", ascii(event.name), event.id)
            self._recent.append(event)
            for on_event in [*self._watches]:
                on_event()

    def _is_for_us(self, event: UserEvent) -> bool:
        if event.node_filter and not _search(event.node_filter, self._node):
            return False
        if not event.service_filter:
            return True
        return any(
            _search(event.service_filter, service.name)
            and (
                not event.tag_filter or any(_search(event.tag_filter, tag) for tag in service.tags)
            )
            for service in self._services()
        )


def check_user_event(event: UserEvent) -> None:
    """Validate a user event before it is sent.

    Raises:
        UserEventError: The name is missing, a filter is invalid, or there is a tag filter without a
            service filter.
    """
    if not event.name:
        raise UserEventError("Event name missing")
    if event.tag_filter and not event.service_filter:
        raise UserEventError("Cannot provide tag filter without service filter")
    for what, pattern in (
        ("node", event.node_filter),
        ("service", event.service_filter),
        ("tag", event.tag_filter),
    ):
        try:
            if pattern:
                _compiled(pattern)
        except GoRegexError as error:
            raise UserEventError(f"Invalid {what} filter: {error}") from None


def encode_user_event(event: UserEvent) -> bytes:
    """Encode `event` as the payload of a Serf user event."""
    fields: dict[str, object] = {"ID": event.id, "n": event.name}
    optional = (
        ("nf", event.node_filter),
        ("p", event.payload),
        ("sf", event.service_filter),
        ("tf", event.tag_filter),
    )
    fields |= {key: value for key, value in optional if value}
    packed: bytes = msgpack.packb(
        {**fields, "v": event.version}, use_bin_type=True, unicode_errors="surrogateescape"
    )
    return packed


def decode_user_event_untrusted(payload: bytes, *, ltime: int) -> UserEvent:
    """Decode the payload of a Serf user event.

    Raises:
        DecodeError: The payload is malformed or has an unsupported version.
    """
    try:
        # Raw: payloads may come as text, names as bytes, depending on the sender's codec.
        fields = unpack_msgpack_untrusted(payload, raw=True, strict_map_key=False)
    except ValueError as error:
        raise DecodeError("user-event-malformed", repr(error)) from error
    if not isinstance(fields, dict):
        raise DecodeError("user-event-malformed", "not a map")
    version = fields.get(b"v", 0)
    if version != FORMAT_VERSION:
        raise DecodeError("user-event-version", str(version)[:40])
    event_id, name, node_filter, service_filter, tag_filter = (
        _text(fields.get(key)) for key in _TEXT_FIELDS
    )
    body = fields.get(b"p") or b""
    if not isinstance(body, bytes):
        raise DecodeError("user-event-malformed", "the payload is not bytes")
    try:
        event_id = str(UUID(event_id))
    except ValueError as error:
        raise DecodeError("user-event-malformed", "the ID is not a UUID") from error
    return UserEvent(event_id, name, body, node_filter, service_filter, tag_filter, version, ltime)


def _text(value: object) -> str:
    if value is None:
        return ""
    if not isinstance(value, bytes):
        raise DecodeError("user-event-malformed", "not text")
    return value.decode("utf-8", "replace")


@bounded_cache(64)
def _compiled(pattern: str) -> Callable[[str], bool]:
    return compile_go_regex(pattern)


def _search(pattern: str, text: str) -> bool:
    try:
        return _compiled(pattern)(text)
    except GoRegexError as error:
        raise DecodeError("user-event-filter", str(error)) from error
