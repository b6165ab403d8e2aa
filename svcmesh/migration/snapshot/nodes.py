"""Nodes without an agent, with their services and checks, by the rules of the API.

A node that has `serfHealth` is, or was, a member: its agent registers it again. Otherwise there
would be addresses that nobody watches. But while the store moves some members still have an agent
of Consul's: what runs there comes along as it is.
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, replication_problem
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.json_fields import FieldError, JsonFields
from svcmesh.migration.snapshot.builder import NODES, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.stream import Fields, Raw, RawRecord, texts
from svcmesh.services.definitions.external import (
    RegistrationError,
    parse_check,
    parse_registration,
    parse_service,
)

SERF_CHECK: Final = SERF_CHECK_ID.encode()
CONSUL: Final = b"consul"
"""The service that its own servers are."""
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
    """Collects by node, since only the last record may tell that it is a member."""

    def __init__(self, into: StateBuilder) -> None:
        self._into = into
        self._nodes: dict[str, list[Raw]] = {}
        self._members: set[str] = set()

    def take(self, record: RawRecord) -> None:
        """Take a node, or a service or check of it."""
        one: Raw = record.value
        service, check = one.get(b"Service"), one.get(b"Check")
        name = _name(one).lower()
        agents = self._into.agents
        if agents is not None and name in agents:
            return
        if check and check[b"CheckID"] == SERF_CHECK:
            if agents is not None:
                return  # gossip says so here, too
            self._members.add(name)
        if name in self._members:
            self._nodes.pop(name, None)
        elif not (service and (service.get(b"Kind") or service[b"ID"] == CONSUL)):
            self._nodes.setdefault(name, []).append(one)

    def finish(self) -> None:
        """Read those that are left as registrations."""
        for name, entries in self._nodes.items():
            for one in entries:
                try:
                    record = _record(one)
                    if (problem := replication_problem(record)) is not None:
                        raise RegistrationError(f"a record {problem}")
                except (FieldError, RegistrationError) as error:
                    what = f"node {_name(one)!r:.100}: {error}"
                    self._into.refuse(UnsupportedRecordError(NODES, what))
                else:
                    self._into.external[body_key(record, node=name)] = record


def _record(one: Raw) -> NodeRecord | ServiceRecord | CheckRecord:
    """What one registration is about.

    Raises:
        FieldError, RegistrationError: The API would refuse it.
    """
    if service := one[b"Service"]:
        return parse_service(JsonFields(_given(service, OF_SERVICE)))
    if check := one[b"Check"]:
        fields = _given(check, OF_CHECK)
        fields["Definition"] = _definition(fields.get("Definition")) or None
        return parse_check(JsonFields(fields), _name(one))
    return parse_registration(_given(one, OF_NODE)).node_record


def _name(one: Raw) -> str:
    name: str = one[b"Node"].decode("utf-8", "replace")
    return name


def _given(one: Raw, names: Iterable[bytes]) -> Fields:
    """These fields, without those that are nil: in the bodies of requests they are not there."""
    fields: Fields = texts({name: value for name in names if (value := one.get(name)) is not None})
    return fields


def _definition(fields: Fields | None) -> Fields:
    """How a check is to be run, with durations as people write them."""
    definition = {name: value for name, value in (fields or {}).items() if value}
    for name in DURATIONS:
        if isinstance(definition.get(name), int):
            definition[name] = duration_string(definition[name] / 1e9)
    return definition
