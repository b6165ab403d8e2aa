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
    RecordType.KEY: ("keys.KvReader", "Keys"),
    RecordType.SESSION: ("sessions.SessionReader", "Sessions"),
    RecordType.NODE: ("nodes.CatalogReader", "Nodes, services and checks"),
    RecordType.INDEX: ("acl.AclReader", None),
    RecordType.TOKEN: ("acl.AclReader", "Tokens"),
    RecordType.POLICY: ("acl.AclReader", "Policies"),
    RecordType.ROLE: ("acl.AclReader", "Roles"),
    RecordType.BINDING_RULE: ("acl.AclReader", "Binding rules"),
    RecordType.AUTH_METHOD: ("acl.AclReader", "Auth methods"),
    RecordType.QUERY: ("queries.QueryReader", "Prepared queries"),
    RecordType.AUTOPILOT: ("autopilot.AutopilotReader", "Autopilot's settings"),
    RecordType.INTENTION: ("mesh.MeshReader", "Intentions"),
    RecordType.CA_ROOT: ("authority.CaReader", "Mesh CA: roots"),
    RecordType.CA_KEY: ("authority.CaReader", "Mesh CA: keys"),
    RecordType.CA_SETTINGS: ("authority.CaReader", "Mesh CA: settings"),
    RecordType.CONFIG_ENTRY: ("mesh.MeshReader", None),
}
"""The reader class (imported on first use) and display name of each converted type.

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
    except ValueError, TypeError, msgpack.UnpackException:
        return "unknown"
    return kind if isinstance(kind, str) and kind.isprintable() else "unknown"
