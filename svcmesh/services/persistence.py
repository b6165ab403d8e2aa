"""The agent's services and checks as they are kept on disk, and what the checks said last."""

import hashlib
import json
from collections.abc import Iterable
from typing import Any, Final

from msgspec import Struct, convert
from msgspec.structs import asdict, replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.disk.data_dir import DataDir, Plan
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.services.checks.maintenance import maintenance_check
from svcmesh.services.definitions.check_parsing import check_to_json, parse_check_definition
from svcmesh.services.definitions.checks import CheckDefinition, Maintenance
from svcmesh.services.definitions.mesh import with_listening_defaults
from svcmesh.services.definitions.services import (
    ServiceDefinition,
    definition_to_json,
    parse_service_definition,
)

SERVICES: Final = "services"
CHECKS: Final = "checks"
CHECK_STATES: Final = "ttl-states"
"""Of all checks. Release 0.1.0, which named it, reads it too and keeps those of TTL checks."""

IS_SIDECAR: Final = "LocallyRegisteredAsSidecar"
"""Of a kept service, as in the files of Consul's agent."""

REGISTRATIONS: Final = tuple(f"{folder}/" for folder in (SERVICES, CHECKS, CHECK_STATES))
"""Names in the data directory that begin so are written here. They come by the thousand."""

JsonObject = dict[str, Any]


class LastState(Struct, frozen=True):
    """What a check said last, and until when it holds."""

    check_id: str
    status: HealthStatus
    output: str
    expires_utc: float
    """Wall clock, seconds."""
    boot: str = ""
    """The host's id of the time since it was started: while that is the same, it holds in any case,
    unless the agent has ended in order."""


class KeptState(Struct, frozen=True):
    """What earlier runs have kept: services, their checks and the node's, and what these said."""

    services: Iterable[ServiceDefinition] = ()
    checks: Iterable[CheckDefinition] = ()
    last_states: Iterable[LastState] = ()
    is_whole: bool = True
    """Whether everything could be read. Else a check may be here whose service is not."""


def load_kept(data_dir: DataDir) -> KeptState:
    """Load everything; what cannot be read is set aside, with a warning of the data directory."""
    services = data_dir.load_all(SERVICES, _parse_service)
    checks = data_dir.load_all(CHECKS, _parse_check)
    states = data_dir.load_all(CHECK_STATES, _parse_last_state)
    return KeptState(services, checks, states, is_whole=not data_dir.losses)


def service_plan(service_id: str, definition: ServiceDefinition | None) -> Plan:
    """What keeps a service, or with None forgets it. Its checks are kept by themselves."""
    content = None
    if definition is not None:
        content = definition_to_json(replace(definition, checks=()))
        content |= {IS_SIDECAR: True} if definition.is_sidecar else {}
    return {f"{SERVICES}/{_digest(service_id)}": _encoded(content)}


def service_removal(service_id: str, check_ids: Iterable[str]) -> Plan:
    """What forgets a service with its checks and what they said."""
    plan = service_plan(service_id, None)
    for check_id in check_ids:
        plan |= check_removal(check_id)
    return plan


def check_plan(check_id: str, definition: CheckDefinition | None) -> Plan:
    """What keeps a check, or with None forgets it, but not what it said."""
    match definition:
        case None:
            content = None
        case CheckDefinition(source=Maintenance(ends_utc)):
            content = {"Maintenance": True, "ServiceID": definition.service_id}
            content["Notes"] = definition.notes
            if ends_utc:
                content["EndsUtc"] = ends_utc
        case _:
            content = check_to_json(definition)
    return {f"{CHECKS}/{_digest(check_id)}": _encoded(content)}


def check_removal(check_id: str) -> Plan:
    """What forgets a check and what it said."""
    return {**check_plan(check_id, None), **last_state_plan(check_id, None)}


def last_state_plan(check_id: str, state: LastState | None) -> Plan:
    """What keeps the last word of a check, or with None forgets it."""
    content = None if state is None else asdict(state)
    return {f"{CHECK_STATES}/{_digest(check_id)}": _encoded(content)}


def _parse_service(raw: bytes, where: str) -> ServiceDefinition:
    content = json.loads(raw)
    definition = parse_service_definition(content, where=where, strict=False)
    return replace(definition, is_sidecar=content.get(IS_SIDECAR) is True)


def _parse_check(raw: bytes, where: str) -> CheckDefinition:
    content = json.loads(raw)
    fields = JsonFields(content, DecodeOptions(where))
    if fields.boolean("Maintenance"):
        found = maintenance_check(fields.string("ServiceID"), fields.string("Notes"))
        return replace(found, source=Maintenance(fields.number("EndsUtc")))
    found = parse_check_definition(content, where=where, strict=False)
    # Only sidecars have such a check, whoever has registered it.
    return with_listening_defaults(found)


def _parse_last_state(raw: bytes, _: str) -> LastState:
    # Not by msgspec's own reader: an output may have halves of surrogate pairs.
    return convert(json.loads(raw), LastState)


def _digest(name: str) -> str:
    """A file name for any text."""
    return hashlib.sha256(name.encode("utf-8", "surrogateescape")).hexdigest()


def _encoded(value: JsonObject | None) -> bytes | None:
    return None if value is None else json.dumps(value).encode()
