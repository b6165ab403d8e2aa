"""Classifies Consul's snapshot record types as converted, counted only, or ignored."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final

import msgpack

from svcmesh.migration.snapshot.stream import RawRecord, decode_strings
from svcmesh.services.definitions.config_entries import KINDS

HEADER: Final = -1


class RecordType(IntEnum):
    """Consul's type numbers for the records that svcmesh converts."""

    NODE = 0
    """A node, or one of its services or checks."""
    KEY = 2
    SESSION = 3
    QUERY = 7
    AUTOPILOT = 9
    INTENTION = 12
    CA_ROOT = 13
    CA_KEY = 14
    CA_SETTINGS = 15
    INDEX = 16
    TOKEN = 17
    POLICY = 19
    CONFIG_ENTRY = 22
    ROLE = 23
    BINDING_RULE = 25
    AUTH_METHOD = 27


CONVERTED: Final[Mapping[int, tuple[str, str | None]]] = {
    RecordType.KEY: ("keys", "Keys"),
    RecordType.SESSION: ("sessions", "Sessions"),
    RecordType.NODE: ("nodes", "Nodes, services and checks"),
    RecordType.INDEX: ("acl", None),
    RecordType.TOKEN: ("acl", "Tokens"),
    RecordType.POLICY: ("acl", "Policies"),
    RecordType.ROLE: ("acl", "Roles"),
    RecordType.BINDING_RULE: ("acl", "Binding rules"),
    RecordType.AUTH_METHOD: ("acl", "Auth methods"),
    RecordType.QUERY: ("queries", "Prepared queries"),
    RecordType.AUTOPILOT: ("autopilot", "Autopilot's settings"),
    RecordType.INTENTION: ("mesh", "Intentions"),
    RecordType.CA_ROOT: ("authority", "Mesh CA: roots"),
    RecordType.CA_KEY: ("authority", "Mesh CA: keys"),
    RecordType.CA_SETTINGS: ("authority", "Mesh CA: settings"),
    RecordType.CONFIG_ENTRY: ("mesh", None),
}
"""The reader module and display name of each converted type.

Readers finish in this order, because prepared queries refer to tokens.
"""

OMITTED: Final = {
    32: "Virtual IPs",
    33: "Virtual IPs",
    35: "Peerings",
    38: "Peerings",
    40: "Peerings",
    42: "Resources",
}
"""Types without a svcmesh equivalent. They are counted so that the operator sees the loss."""

SKIPPED: Final = frozenset({5, 6, 29, 30, 31})
"""Tombstones, network coordinates, partial chunked writes, and Consul's internal records."""


def name_of(record: RawRecord) -> str | None:
    """Return the display name of a record's type, or None for internal records."""
    if record.type == RecordType.CONFIG_ENTRY:
        return f"Config entries: {config_kind(record.value)}"
    if record.type in CONVERTED:
        return CONVERTED[record.type][1]
    if record.type in OMITTED:
        return OMITTED[record.type]
    if record.type in SKIPPED or record.type == HEADER:
        return None
    return f"Unknown type {record.type}"


def is_omitted(record: RawRecord) -> bool:
    """Return whether a record is of a known type that a restore drops and reports as lost."""
    if record.type == RecordType.CONFIG_ENTRY:
        return config_kind(record.value) not in KINDS
    return record.type in OMITTED


def config_kind(value: Any) -> str:  # noqa: ANN401 -- not yet validated
    """Return the kind of an encoded config entry (its first msgpack value), or "unknown"."""
    unpacker = msgpack.Unpacker(raw=True)
    try:
        unpacker.feed(value)
        kind = decode_strings(unpacker.unpack())
    except (ValueError, TypeError, msgpack.UnpackException):
        return "unknown"
    return kind if isinstance(kind, str) and kind.isprintable() else "unknown"
