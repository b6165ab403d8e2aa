"""User events as Consul sends them, and the last of those that were for this node.

They travel as Serf user events named `consul:event:NAME`, so that agents of both kinds in one pool
understand each other. The filters are evaluated by the receiver.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final
from uuid import UUID, uuid4

import msgpack
from msgspec import Struct
from msgspec.structs import replace

from gossip import StateError, TooLargeError, UserEventReceived
from svcmesh.catalog.records import ServiceRecord
from svcmesh.errors import DecodeError, SvcmeshError, beyond
from svcmesh.lib.golang.regex import GoRegexError, compile_go_regex
from svcmesh.services.definitions.watches import event_index

logger: Final = logging.getLogger("agent.event")

PREFIX: Final = "consul:event:"
KEPT_EVENTS: Final = 256
FORMAT_VERSION: Final = 1
_TEXT_FIELDS: Final = (b"ID", b"n", b"nf", b"sf", b"tf")


class UserEventError(SvcmeshError):
    """An event is refused; nothing was sent. The text is Consul's."""

    http_status = 500


class UserEvent(Struct, frozen=True):
    """One event. The filters are regular expressions in Go's syntax; an empty one lets all in."""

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
        """The index of a list that ends with this event."""
        return event_index(self.id)


class UserEvents:
    """Sends events, and has the last `KEPT_EVENTS` for this node, in order of arrival.

    Invariant: every kept event passed its filters when it came, and has a valid id.
    """

    def __init__(
        self,
        *,
        node: str,
        services: Callable[[], Iterable[ServiceRecord]],
        send: Callable[[str, bytes], int],
    ) -> None:
        """`send` sends a Serf user event, and gives its Lamport time."""
        self._node, self._services, self._send = node, services, send
        self._kept: deque[UserEvent] = deque(maxlen=KEPT_EVENTS)
        self._watches: dict[Callable[[], None], None] = {}

    def recent(self, name: str = "") -> list[UserEvent]:
        """Events of one name, or all of them, the latest last."""
        return [event for event in self._kept if not name or event.name == name]

    def watch(self, on_event: Callable[[], None]) -> Callable[[], None]:
        """Call `on_event` at every event; what is returned ends that."""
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
        """Send an event to every node, ours included.

        Raises:
            UserEventError: A filter is wrong, the event is too large, or we are leaving.
        """
        event = UserEvent(str(uuid4()), name, payload, node_filter, service_filter, tag_filter)
        check_user_event(event)
        try:
            ltime = self._send(PREFIX + name, encode_user_event(event))
        except TooLargeError as error:
            raise beyond("event", UserEventError(str(error))) from error
        except StateError as error:
            raise UserEventError(str(error)) from error
        return replace(event, ltime=ltime)

    def receive(self, received: UserEventReceived) -> None:
        """Take a Serf user event, if it is one of Consul's and for this node."""
        if not received.name.startswith(PREFIX):
            return
        try:
            event = decode_user_event_untrusted(received.payload, ltime=received.ltime)
            is_for_us = self._is_for_us(event)
        except DecodeError as error:
            logger.warning("a user event is not readable: %s", ascii(str(error)))
            return
        if is_for_us:
            logger.debug("new event: %s (%s)", ascii(event.name), event.id)
            self._kept.append(event)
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
    """Check an event that is about to be sent.

    Raises:
        UserEventError: It has no name, or a filter is wrong.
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
    """The payload of the Serf user event that carries `event`."""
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
    """Read the payload of a Serf user event.

    Raises:
        DecodeError: It is no event of this version.
    """
    try:
        # Raw: payloads may come as text, names as bytes, depending on the sender's codec.
        fields = msgpack.unpackb(payload, raw=True, strict_map_key=False)
    except Exception as error:  # msgpack has no common root for what bad input makes it raise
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
        raise DecodeError("user-event-malformed", "the id is no UUID") from error
    return UserEvent(event_id, name, body, node_filter, service_filter, tag_filter, version, ltime)


def _text(value: object) -> str:
    if value is None:
        return ""
    if not isinstance(value, bytes):
        raise DecodeError("user-event-malformed", "not text")
    return value.decode("utf-8", "replace")


@lru_cache(maxsize=64)
def _compiled(pattern: str) -> Callable[[str], bool]:
    return compile_go_regex(pattern)


def _search(pattern: str, text: str) -> bool:
    try:
        return _compiled(pattern)(text)
    except GoRegexError as error:
        raise DecodeError("user-event-filter", str(error)) from error
