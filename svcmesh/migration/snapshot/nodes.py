"""Converts external nodes with their services and checks, validating them as the API does.

A node with a `serfHealth` check is or was a gossip member. It is omitted, because its agent
registers it again and a copy would never be health checked. During a store cutover, however,
members that still run a Consul agent are converted too.
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, replication_problem
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.json_fields import FieldError, JsonFields
from svcmesh.migration.snapshot.builder import NODES, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.stream import Fields, Raw, RawRecord, decode_strings
from svcmesh.services.definitions.external import (
    RegistrationError,
    parse_check,
    parse_registration,
    parse_service,
)

SERF_CHECK: Final = SERF_CHECK_ID.encode()
CONSUL: Final = b"consul"
"""The service that Consul servers register for themselves."""
OF_NODE: Final = (b"Node", b"ID", b"Address", b"Datacenter", b"TaggedAddresses", b"NodeMeta")
OF_SERVICE: Final = (
    *(b"ID", b"Service", b"Tags", b"Address", b"Port", b"Meta", b"Weights"),
    *(b"EnableTagOverride", b"TaggedAddresses"),
)
OF_CHECK: Final = (
    *(b"Node", b"CheckID", b"Name", b"Status", b"Notes", b"Output", b"ServiceID", b"ServiceName"),
    *(b"ServiceTags", b"Type", b"Definition"),
)
DURATIONS: Final = ("Interval", "Timeout", "TTL", "DeregisterCriticalServiceAfter")


class Reader:
    """Converts the external nodes of a Consul snapshot, with their services and checks.

    Records are collected by node until `finish`, because a `serfHealth` check, which shows that a
    node has an agent and must be omitted, may be the node's last record.
    """

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder
        self._nodes: dict[str, list[Raw]] = {}
        self._members: set[str] = set()

    def add(self, record: RawRecord) -> None:
        """Collect a node, service or check record, unless it belongs to an agent."""
        fields: Raw = record.value
        service, check = fields.get(b"Service"), fields.get(b"Check")
        name = _name(fields).lower()
        agents = self._builder.agents
        if agents is not None and name in agents:
            return
        if check and check[b"CheckID"] == SERF_CHECK:
            if agents is not None:
                return  # svcmesh derives this check from gossip too
            self._members.add(name)
        if name in self._members:
            self._nodes.pop(name, None)
        elif not (service and (service.get(b"Kind") or service[b"ID"] == CONSUL)):
            self._nodes.setdefault(name, []).append(fields)

    def finish(self) -> None:
        """Convert the collected records to external catalog records."""
        for name, entries in self._nodes.items():
            for raw in entries:
                try:
                    record = _record(raw)
                    if (problem := replication_problem(record)) is not None:
                        raise RegistrationError(f"a record {problem}")
                except (FieldError, RegistrationError) as error:
                    description = f"node {_name(raw)!r:.100}: {error}"
                    self._builder.reject(UnsupportedRecordError(NODES, description))
                else:
                    self._builder.external[body_key(record, node=name)] = record


def _record(one: Raw) -> NodeRecord | ServiceRecord | CheckRecord:
    """Parse the node, service or check in one registration.

    Raises:
        FieldError, RegistrationError: The API would reject the registration.
    """
    if service := one[b"Service"]:
        return parse_service(JsonFields(_given(service, OF_SERVICE)))
    if check := one[b"Check"]:
        fields = _given(check, OF_CHECK)
        fields["Definition"] = _definition(fields.get("Definition")) or None
        return parse_check(JsonFields(fields), _name(one))
    return parse_registration(_given(one, OF_NODE)).node_record


def _name(raw: Raw) -> str:
    name: str = raw[b"Node"].decode("utf-8", "replace")
    return name


def _given(raw: Raw, names: Iterable[bytes]) -> Fields:
    """Return the named fields as strings, omitting nil values as a request body would."""
    fields: Fields = decode_strings(
        {name: value for name in names if (value := raw.get(name)) is not None}
    )
    return fields


def _definition(fields: Fields | None) -> Fields:
    """Return a check definition without empty fields, with durations formatted as strings."""
    definition = {name: value for name, value in (fields or {}).items() if value}
    for name in DURATIONS:
        if isinstance(definition.get(name), int):
            definition[name] = duration_string(definition[name] / 1e9)
    return definition
