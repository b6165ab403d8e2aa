"""Eureka's instances as services, and services as instances. No I/O.

An instance has more fields than a service. All of them together are one JSON object in the
service's metadata (`KEPT`), so every agent can show the instance as it was registered.
"""

from collections.abc import Mapping
from itertools import chain
from typing import Any, Final

import msgspec
import orjson
from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import NODE_MAINTENANCE, HealthStatus, ServiceRecord
from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.catalog.view.rows import SERF_CHECK_ID, ServiceRow
from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import PORT_MAX
from svcmesh.services.checks.maintenance import maintenance_check, maintenance_id
from svcmesh.services.definitions.checks import DEREGISTER_S_MIN, CheckDefinition, Ttl
from svcmesh.services.definitions.services import ServiceDefinition, check_metadata, service_problem

PREFIX: Final = "eureka:"
"""Of the ids of services that came by Eureka's protocol."""
KEPT: Final = "eureka"

UP: Final = "UP"
OUT_OF_SERVICE: Final = "OUT_OF_SERVICE"
DOWN: Final = "DOWN"
UNKNOWN: Final = "UNKNOWN"
STATUSES: Final = frozenset({UP, DOWN, "STARTING", OUT_OF_SERVICE, UNKNOWN})

REASON: Final = "Eureka's client: "
"""What an instance that is not UP has as the reason of its maintenance mode; the status follows."""

LEASE_S: Final = 90
LEASE_S_MAX: Final = 86400
RENEWAL_S: Final = 30

_TEXTS: Final = (
    *("vipAddress", "secureVipAddress", "asgName", "appGroupName"),
    *("homePageUrl", "statusPageUrl", "healthCheckUrl", "secureHealthCheckUrl"),
)
"""Fields that are kept as they are, where they are given."""

_DATA_CENTERS: Final = {
    "MyOwn": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo",
    "Netflix": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo",
    "Amazon": "com.netflix.appinfo.AmazonInfo",
}
"""All that Java's clients know, with the classes that they want to see. For another one, of a
single instance, they refuse everything."""

Identity = tuple[str, str]
"""By what clients know an instance: application in upper case, and id."""


class Port(Struct, frozen=True):
    """A port, and whether it is to be called."""

    number: int
    is_enabled: bool


class Instance(Struct, frozen=True, omit_defaults=True):
    """What a client says of an instance, and what was decided about it."""

    id: str
    host: str
    address: str
    port: Port
    secure_port: Port = Port(443, False)
    texts: dict[str, str] = {}
    metadata: dict[str, str] = {}
    data_center: dict[str, Any] = {}
    status: str = UP
    """What it says of itself."""
    override: str = UNKNOWN
    """What somebody wants it to count as instead; `UNKNOWN`: nobody does."""
    lease_s: int = LEASE_S
    registered_ms: int = 0
    dirty_ms: int = 0
    """When the client changed something; of two registrations the greater one is in force."""

    is_overruled: bool = False
    """Whether somebody has decided since it registered."""

    @property
    def status_in_force(self) -> str:
        """What it says, unless somebody has decided since, or had before and it could serve."""
        could_serve = self.status in (UP, OUT_OF_SERVICE)
        is_decided = self.override != UNKNOWN and (self.is_overruled or could_serve)
        return self.override if is_decided else self.status

    @property
    def rank(self) -> tuple[int, int]:
        """Of two registrations of one instance the greater is in force."""
        return self.dirty_ms, self.registered_ms


def read_instance_untrusted(app: str, value: object, *, now_ms: int) -> Instance:
    """Read a registration, with a default for whatever is missing.

    Raises:
        ConfigError: It is none; the text names the field.
    """
    if not isinstance(value, dict):
        raise ConfigError("instance: expected an object")
    host = _text(value, "hostName")
    if not (host and app):
        raise ConfigError(f"instance.{'hostName' if app else 'app'} is missing")
    if _text(value, "app").upper() != app:
        raise ConfigError(f'instance.app is not "{app}", as the path has it')
    lease, metadata = value.get("leaseInfo"), value.get("metadata")
    lease_s = whole_number(lease.get("durationInSecs")) if isinstance(lease, dict) else 0
    data_center = value.get("dataCenterInfo")
    instance = Instance(
        id=_text(value, "instanceId") or host,
        host=host,
        address=_text(value, "ipAddr") or host,
        port=_port("port", value.get("port"), Port(0, True)),
        secure_port=_port("securePort", value.get("securePort"), Port(443, False)),
        texts={key: text for key in _TEXTS if (text := _text(value, key))},
        metadata={
            str(key): inner if isinstance(inner, str) else orjson.dumps(inner).decode()
            for key, inner in (metadata.items() if isinstance(metadata, dict) else ())
            if not str(key).startswith("@")
        },
        status=status_word(_text(value, "status")) or UP,
        override=status_word(_text(value, "overriddenStatus") or _text(value, "overriddenstatus"))
        or UNKNOWN,
        lease_s=min(lease_s or LEASE_S, LEASE_S_MAX),
        registered_ms=now_ms,
        dirty_ms=whole_number(value.get("lastDirtyTimestamp")) or now_ms,
    )
    return replace(instance, data_center=data_center) if isinstance(data_center, dict) else instance


def status_word(text: str) -> str:
    """A status as it is written; empty if there is none."""
    if not text:
        return ""
    return text.upper() if text.upper() in STATUSES else UNKNOWN


def _text(value: Mapping[str, object], key: str) -> str:
    found = value.get(key)
    return "" if found is None or isinstance(found, (dict, list)) else str(found)


def _port(key: str, value: object, default: Port) -> Port:
    number, is_enabled = value, default.is_enabled
    if isinstance(value, dict):
        number = value.get("$")
        is_enabled = str(value.get("@enabled", is_enabled)).lower() == "true"
    if number is None:
        return default
    port = whole_number(number)
    if port > PORT_MAX or str(port) != str(number):
        raise ConfigError(f"instance.{key}: must be between 0 and {PORT_MAX}, got {number}")
    return Port(port, is_enabled)


def whole_number(value: object) -> int:
    """A number, also as a text; 0 for anything else, and for what 64 bits may not hold."""
    text = str(value)
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 19 else 0


# -- in the catalog ---------------------------------------------------------------------------


def service_id(identity: Identity) -> str:
    """The id of the service that an instance is."""
    return f"{PREFIX}{identity[0]}:{identity[1]}"


def lease_id(identity: Identity) -> str:
    """The check that its heartbeats renew."""
    return f"lease:{service_id(identity)}"


def has_ended(row: ServiceRow, identity: Identity) -> bool:
    """Whether nobody renews an instance any more: its lease is over, or its agent has failed."""
    signs = (lease_id(identity), SERF_CHECK_ID)
    return any(
        check.record.id in signs and check.record.status == HealthStatus.CRITICAL
        for check in chain(row.node.node_checks, row.checks)
    )


def definition(app: str, instance: Instance) -> ServiceDefinition:
    """The service that an instance is, with its lease, and in maintenance unless it is UP.

    Raises:
        ConfigError: It can be none.
    """
    identity = app, instance.id
    ports = instance.port, instance.secure_port
    port = next((one for one in ports if one.is_enabled), instance.port)
    record = ServiceRecord(
        id=service_id(identity),
        name=app.lower(),
        port=port.number,
        address=instance.address,
        meta={
            # For all who find it in other ways, as far as a service can have it.
            **{k: v for k, v in instance.metadata.items() if not check_metadata({k: v})},
            KEPT: msgspec.json.encode(instance).decode(),
        },
    )
    if problem := service_problem(record) or replication_problem(record):
        raise ConfigError(f"instance: {problem}")
    checks = [
        CheckDefinition(
            id=lease_id(identity),
            name="Eureka lease",
            source=Ttl(float(instance.lease_s)),
            service_id=record.id,
            deregister_after_s=DEREGISTER_S_MIN,
        )
    ]
    if instance.status_in_force != UP:
        checks.append(maintenance_check(record.id, REASON + instance.status_in_force))
    return ServiceDefinition(record, tuple(checks))


def kept_instance(record: ServiceRecord) -> Instance | None:
    """What was registered; None: the service came another way."""
    if not record.id.startswith(PREFIX):
        return None
    try:
        return msgspec.json.decode(record.meta.get(KEPT, ""), type=Instance)
    except (msgspec.DecodeError, RecursionError):
        # Of a service that somebody has given such an id.
        return None


def identity_of(row: ServiceRow, instance: Instance | None) -> Identity:
    """By what clients know an instance of the catalog; `instance` is what was registered."""
    node, record = row.node, row.record
    return record.name.upper(), f"{node.name}:{record.id}" if instance is None else instance.id


def _catalog_status(row: ServiceRow) -> str:
    """Eureka's word for the health of an instance."""
    maintenance = (NODE_MAINTENANCE, maintenance_id(row.record.id))
    is_critical = False
    for check in chain(row.node.node_checks, row.checks):
        if check.record.id in maintenance:
            word = check.record.notes.removeprefix(REASON)
            return word if word in STATUSES else OUT_OF_SERVICE
        is_critical |= check.record.status == HealthStatus.CRITICAL
    return DOWN if is_critical else UP


# -- as clients read them ---------------------------------------------------------------------


def instance_json(row: ServiceRow, instance: Instance | None) -> dict[str, Any]:
    """An instance of the catalog; `instance` is what was registered, if it came this way."""
    record = row.record
    if instance is None:
        # Clients call `hostName`, and their resolver need not know the names of our nodes.
        address = record.address or row.node.body.address
        instance = Instance(
            id=f"{row.node.name}:{record.id}",
            # They put it before the port, in addresses of HTTP.
            host=f"[{address}]" if ":" in address else address,
            address=address,
            port=Port(record.port, True),
            texts={"vipAddress": record.name, "secureVipAddress": record.name},
            metadata=record.meta,
        )
    return _json(record.name.upper(), instance, _catalog_status(row))


def deleted_json(identity: Identity) -> dict[str, Any]:
    """An instance that has gone, for those who follow changes."""
    instance = Instance(id=identity[1], host="", address="", port=Port(0, False))
    return {**_json(identity[0], instance, DOWN), "actionType": "DELETED"}


def _json(app: str, instance: Instance, status: str) -> dict[str, Any]:
    return {
        "instanceId": instance.id,
        "app": app,
        "hostName": instance.host,
        "ipAddr": instance.address,
        **instance.texts,
        "status": status,
        "overriddenStatus": instance.override,
        "port": _port_json(instance.port),
        "securePort": _port_json(instance.secure_port),
        "countryId": 1,
        "dataCenterInfo": _data_center_json(instance.data_center),
        "leaseInfo": {
            "renewalIntervalInSecs": RENEWAL_S,
            "durationInSecs": instance.lease_s,
            "registrationTimestamp": instance.registered_ms,
            "lastRenewalTimestamp": instance.registered_ms,
            "evictionTimestamp": 0,
            "serviceUpTimestamp": instance.registered_ms,
        },
        "metadata": instance.metadata or {"@class": "java.util.Collections$EmptyMap"},
        "isCoordinatingDiscoveryServer": "false",
        # Texts, as Netflix' server writes them.
        "lastUpdatedTimestamp": str(instance.registered_ms),
        "lastDirtyTimestamp": str(instance.dirty_ms),
        "actionType": "ADDED",
    }


def _data_center_json(said: Mapping[str, Any]) -> dict[str, Any]:
    name, metadata = _text(said, "name"), said.get("metadata")
    if name not in _DATA_CENTERS or (name == "Amazon" and not isinstance(metadata, dict)):
        name = "MyOwn"
    found = {"@class": _DATA_CENTERS[name], "name": name}
    return {**found, "metadata": metadata} if name == "Amazon" else found


def _port_json(port: Port) -> dict[str, object]:
    return {"$": port.number, "@enabled": str(port.is_enabled).lower()}
