"""Converts external nodes with their services and checks, validating them as the API does.

A node with a `serfHealth` check is or was a gossip member. It is omitted, because its agent
registers it again and a copy would never be health checked. During a store cutover, however,
members that still run a Consul agent are converted too, except for their proxies and gateways.
Of a failed member, only the node is converted, because its sessions depend on it. Its services
would count as healthy, since `serfHealth` may be their only failing check.

A field that svcmesh does not know must be empty, or its record is reported as unsupported.
"""

from typing import Final

from svcmesh.catalog.records import CheckRecord, HealthStatus, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, replication_problem
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.json_fields import DecodeOptions, FieldError, JsonFields
from svcmesh.migration.snapshot.builder import NODES, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.stream import Fields, Raw, RawRecord, decode_strings
from svcmesh.services.definitions.external import (
    RegistrationError,
    parse_check,
    parse_registration,
    parse_service,
)

SERF_CHECK: Final = SERF_CHECK_ID.encode()
PASSING: Final = HealthStatus.PASSING.encode()
CONSUL: Final = b"consul"
"""The service that Consul servers register for themselves."""
BOOKKEEPING: Final = frozenset(
    {
        b"CreateIndex", b"ModifyIndex", b"RaftIndex", b"LocallyRegisteredAsSidecar", b"ExposedPort",
        b"EnterpriseMeta", b"Namespace", b"Partition", b"PeerName",
    }
)  # fmt: skip
"""Fields that Consul maintains itself. `conversion.py` rejects records of tenants and peers."""
LOSSLESS: Final = DecodeOptions(failed="invalid record", is_strict=False, is_lossless=True)
DURATIONS: Final = ("Interval", "Timeout", "TTL", "DeregisterCriticalServiceAfter")


class CatalogReader:
    """Converts the external nodes of a Consul snapshot, with their services and checks.

    Records are collected by node until `finish`, because a `serfHealth` check, which shows that a
    node has an agent and must be omitted, may be the node's last record.
    """

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder
        self._nodes: dict[str, list[Raw]] = {}
        self._members: set[str] = set()
        self._failed_members: set[str] = set()

    def add(self, record: RawRecord) -> None:
        """Collect a node, service or check record for `finish`.

        Records of nodes in `builder.agents`, `serfHealth` checks and the `consul` service are
        dropped.
        """
        fields: Raw = record.value
        service, check = fields.get(b"Service"), fields.get(b"Check")
        name = _name(fields).lower()
        agents = self._builder.agents
        if agents is not None and name in agents:
            return
        if check and check[b"CheckID"] == SERF_CHECK:
            # The check itself is omitted, because svcmesh derives it from gossip too.
            self._members.add(name)
            if check.get(b"Status") != PASSING:
                self._failed_members.add(name)
        elif not (service and service[b"ID"] == CONSUL):
            self._nodes.setdefault(name, []).append(fields)

    def finish(self) -> None:
        """Convert the collected records to external catalog records."""
        for name, entries in self._nodes.items():
            is_member = name in self._members
            if is_member and self._builder.agents is None:
                continue
            for raw in entries:
                if name in self._failed_members and (raw[b"Service"] or raw[b"Check"]):
                    continue
                if is_member and raw[b"Service"] and raw[b"Service"].get(b"Kind"):
                    self._builder.notes.append(
                        f"{describe_record(raw)} is omitted: a proxy or gateway cannot work "
                        "until its host is migrated"
                    )
                    continue
                try:
                    record = _record(raw)
                    if (problem := replication_problem(record)) is not None:
                        raise RegistrationError(f"a record {problem}")
                except (FieldError, RegistrationError) as error:
                    description = f"{describe_record(raw)}: {error}"
                    self._builder.reject(UnsupportedRecordError(NODES, description))
                else:
                    self._builder.external[body_key(record, node=name)] = record


def describe_record(raw: Raw) -> str:
    """Name the node, service or check in one registration, for a message."""
    node = f"node {_name(raw)!r:.100}"
    for kind, key in ((b"Service", b"ID"), (b"Check", b"CheckID")):
        if inner := raw[kind]:
            return f"{node}: {kind.decode().lower()} {inner[key].decode(errors='replace')!r:.100}"
    return node


def _record(one: Raw) -> NodeRecord | ServiceRecord | CheckRecord:
    """Parse the node, service or check in one registration.

    Raises:
        FieldError, RegistrationError: The API would reject the registration.
    """
    if service := one[b"Service"]:
        return parse_service(JsonFields(_given(service), LOSSLESS))
    if check := one[b"Check"]:
        fields = _given(check)
        fields["Definition"] = _definition(fields.get("Definition")) or None
        return parse_check(JsonFields(fields, LOSSLESS), _name(one))
    return parse_registration(_given(one), LOSSLESS).node_record


def _name(raw: Raw) -> str:
    name: str = raw[b"Node"].decode("utf-8", "replace")
    return name


def _given(raw: Raw) -> Fields:
    """Return the fields as a request body would have them, without nil values or bookkeeping."""
    fields: Fields = decode_strings(
        {
            name: value
            for name, value in raw.items()
            if value is not None and name not in BOOKKEEPING
        }
    )
    return fields


def _definition(fields: Fields | None) -> Fields:
    """Return a check definition without empty fields, with durations formatted as strings."""
    definition = {name: value for name, value in (fields or {}).items() if value}
    for name in DURATIONS:
        if isinstance(definition.get(name), int):
            definition[name] = duration_string(definition[name] / 1e9)
    return definition
