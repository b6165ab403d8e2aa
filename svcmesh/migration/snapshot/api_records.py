"""Builds snapshot records from Consul API responses.

Taking a snapshot is slow, so later changes are read through the API and then converted by the same
readers as the snapshot.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from svcmesh.lib.golang.formats import parse_duration, parse_rfc3339_ns, rfc3339_offset_s
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import YEAR_1_S, RawRecord

ApiObject = Mapping[str, Any]
"""One object from a Consul API response."""

_DEFAULTS: Final[Mapping[int, ApiObject]] = {
    RecordType.SESSION: {"TTL": "", "Behavior": "", "Name": "", "LockDelay": 0},
    RecordType.QUERY: {"Name": "", "Session": "", "Token": "", "DNS": None, "Template": None},
    RecordType.TOKEN: {
        "AccessorID": "", "Description": "", "Policies": None, "Roles": None, "Local": False,
        "ServiceIdentities": None, "AuthMethod": "",
    },
    RecordType.POLICY: {"Description": "", "Rules": "", "Datacenters": None},
    RecordType.ROLE: {"Description": "", "Policies": None, "ServiceIdentities": None},
    RecordType.BINDING_RULE: {"Description": "", "Selector": "", "BindName": ""},
    RecordType.AUTH_METHOD: {"Description": "", "Config": None},
}  # fmt: skip
"""Fields that the API omits when they are empty, but that a snapshot always contains."""
_UTC: Final = b"\xff\xff"
"""The zone offset that denotes UTC in Go's binary time format."""
_TIME_FIELDS: Final = ("CreateTime", "ExpirationTime")
_IN_LISTS: Final = {"ServiceIdentities": {"Datacenters": None}}


def record_of(kind: int, api_object: ApiObject) -> RawRecord:
    """Build a snapshot record of type `kind`, other than a node, from an API object."""
    fields = {**_DEFAULTS[kind], **api_object}
    for name, always in _IN_LISTS.items():
        if fields.get(name):
            fields[name] = [{**always, **item} for item in fields[name]]
    if isinstance(longest := fields.get("MaxTokenTTL"), str):
        fields["MaxTokenTTL"] = int(parse_duration(longest) * 1e9) if longest else 0
    value = _raw(fields)
    if kind == RecordType.TOKEN:
        for name in _TIME_FIELDS:
            value[name.encode()] = _go_time(api_object.get(name))
    return RawRecord(kind, value, 0)


def records_of_node(api_object: ApiObject, datacenter: str) -> Iterator[RawRecord]:
    """Yield the records for a node and its services and checks, from `/v1/internal/ui/nodes`."""
    node = {
        "Node": api_object["Node"],
        "ID": api_object.get("ID") or "",
        "Address": api_object["Address"],
        "Datacenter": datacenter,
        "TaggedAddresses": api_object.get("TaggedAddresses"),
        "NodeMeta": api_object.get("Meta"),
        "Locality": api_object.get("Locality"),
        "Service": None,
        "Check": None,
    }
    yield RawRecord(RecordType.NODE, _raw(node), 0)
    for service in api_object.get("Services") or ():
        yield RawRecord(RecordType.NODE, _raw({**node, "Service": service}), 0)
    for check in api_object.get("Checks") or ():
        yield RawRecord(RecordType.NODE, _raw({**node, "Check": check}), 0)


def _raw(value: Any) -> Any:  # noqa: ANN401 -- whatever JSON has
    """Encode all strings in `value` as bytes, as they appear in a snapshot."""
    if isinstance(value, str):
        return value.encode("utf-8", "replace")
    if isinstance(value, Mapping):
        return {_raw(name): _raw(inner) for name, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_raw(inner) for inner in value]
    return value


def _go_time(text: str | None) -> bytes | None:
    """Encode a timestamp in Go's binary time format. Return None for a missing or zero time."""
    if not (found_ns := parse_rfc3339_ns(text) if text else 0):
        return None
    seconds, nanoseconds = divmod(found_ns, 10**9)
    parts = (seconds + YEAR_1_S).to_bytes(8, "big", signed=True), nanoseconds.to_bytes(4, "big")
    minutes = rfc3339_offset_s(text or "Z") // 60
    zone = minutes.to_bytes(2, "big", signed=True) if minutes else _UTC
    return b"\x01" + b"".join(parts) + zone
