"""Converts between Eureka instances and catalog services. No I/O.

An instance has more fields than a service. It is stored as one JSON object in the service's
metadata (`META_KEY`), so every agent can return it as it was registered.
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
"""The ID prefix of services registered through Eureka."""
META_KEY: Final = "eureka"

UP: Final = "UP"
OUT_OF_SERVICE: Final = "OUT_OF_SERVICE"
DOWN: Final = "DOWN"
UNKNOWN: Final = "UNKNOWN"
STATUSES: Final = frozenset({UP, DOWN, "STARTING", OUT_OF_SERVICE, UNKNOWN})

ADDED: Final = "ADDED"
MODIFIED: Final = "MODIFIED"
DELETED: Final = "DELETED"

REASON: Final = "Eureka's client: "
"""The prefix of the maintenance reason of an instance that is not UP. Its status follows."""

LEASE_S: Final = 90
LEASE_S_MAX: Final = 86400
RENEWAL_S: Final = 30

_TEXTS: Final = (
    *("vipAddress", "secureVipAddress", "asgName", "appGroupName"),
    *("homePageUrl", "statusPageUrl", "healthCheckUrl", "secureHealthCheckUrl"),
)
"""Optional string fields that are stored unchanged."""

_DATA_CENTERS: Final = {
    "MyOwn": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo",
    "Netflix": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo",
    "Amazon": "com.netflix.appinfo.AmazonInfo",
}
"""The datacenter names that Java clients know, with their classes.

One instance with any other name makes these clients reject the whole response.
"""

Identity = tuple[str, str]
"""A Eureka instance's uppercase application name and instance ID."""


class Port(Struct, frozen=True):
    """A Eureka port number and whether it is enabled."""

    number: int
    is_enabled: bool


class Instance(Struct, frozen=True, omit_defaults=True):
    """A Eureka instance as its client registered it, with any status override."""

    id: str
    host: str
    address: str
    port: Port
    secure_port: Port = Port(443, False)
    texts: dict[str, str] = {}
    metadata: dict[str, str] = {}
    data_center: dict[str, Any] = {}
    status: str = UP
    """The status that the instance reports."""
    override: str = UNKNOWN
    """The status override; `UNKNOWN` means none."""
    lease_s: int = LEASE_S
    registered_ms: int = 0
    dirty_ms: int = 0
    """Eureka's `lastDirtyTimestamp`. The registration with the later one takes precedence."""

    is_overruled: bool = False
    """Whether the override was set after the instance registered."""

    @property
    def effective_status(self) -> str:
        """The override if it applies, otherwise the reported status.

        An override from before the registration applies only if the instance reports UP or
        OUT_OF_SERVICE.
        """
        could_serve = self.status in (UP, OUT_OF_SERVICE)
        is_decided = self.override != UNKNOWN and (self.is_overruled or could_serve)
        return self.override if is_decided else self.status

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key. Of two registrations of an instance, the greater takes precedence."""
        return self.dirty_ms, self.registered_ms


def read_instance_untrusted(app: str, value: object, *, now_ms: int) -> Instance:
    """Parse a Eureka registration, with defaults for missing optional fields.

    Raises:
        ConfigError: A field is missing or invalid.
    """
    if not isinstance(value, dict):
        raise ConfigError("instance: expected an object")
    host = _text(value, "hostName")
    if not (host and app):
        raise ConfigError(f"instance.{'hostName' if app else 'app'} is missing")
    if _text(value, "app").upper() != app:
        raise ConfigError(f'instance.app must match "{app}" in the URL path')
    lease, metadata = value.get("leaseInfo"), value.get("metadata")
    lease_s = parse_uint_or_zero(lease.get("durationInSecs")) if isinstance(lease, dict) else 0
    data_center = value.get("dataCenterInfo")
    instance = Instance(
        id=_text(value, "instanceId") or _ec2_id(data_center) or host,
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
        status=normalize_status(_text(value, "status")) or UP,
        override=normalize_status(
            _text(value, "overriddenStatus") or _text(value, "overriddenstatus")
        )
        or UNKNOWN,
        lease_s=min(lease_s or LEASE_S, LEASE_S_MAX),
        registered_ms=now_ms,
        dirty_ms=parse_uint_or_zero(value.get("lastDirtyTimestamp")) or now_ms,
    )
    return replace(instance, data_center=data_center) if isinstance(data_center, dict) else instance


def _ec2_id(data_center: object) -> str:
    """Return the EC2 instance ID, which clients on AWS use if they have no `instanceId`, or ""."""
    match data_center:
        case {"name": str(name), "metadata": dict(metadata)} if name.lower() == "amazon":
            return _text(metadata, "instance-id")
        case _:
            return ""


def normalize_status(text: str) -> str:
    """Return the uppercase Eureka status, `UNKNOWN` if unrecognized, or "" for empty text."""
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
    port = parse_uint_or_zero(number)
    if port > PORT_MAX or str(port) != str(number):
        raise ConfigError(f"instance.{key}: must be between 0 and {PORT_MAX}, got {number}")
    return Port(port, is_enabled)


def parse_uint_or_zero(value: object) -> int:
    """Parse a non-negative integer of at most 18 digits. Return 0 for any other value."""
    text = str(value)
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 19 else 0


# -- in the catalog ---------------------------------------------------------------------------


def service_id(identity: Identity) -> str:
    """Return the catalog service ID of a Eureka instance."""
    return f"{PREFIX}{identity[0]}:{identity[1]}"


def lease_id(identity: Identity) -> str:
    """Return the ID of the TTL check that an instance's heartbeats renew."""
    return f"lease:{service_id(identity)}"


def has_expired(row: ServiceRow, identity: Identity) -> bool:
    """Return True if the instance's lease has expired or its agent has failed."""
    signs = (lease_id(identity), SERF_CHECK_ID)
    return any(
        check.record.id in signs and check.record.status == HealthStatus.CRITICAL
        for check in chain(row.node.node_checks, row.checks)
    )


def definition(app: str, instance: Instance) -> ServiceDefinition:
    """Build an instance's service with its lease check, in maintenance mode unless it is UP.

    Raises:
        ConfigError: The instance is not valid as a service.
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
            # Copy the valid metadata, for clients that do not use Eureka.
            **{k: v for k, v in instance.metadata.items() if not check_metadata({k: v})},
            META_KEY: msgspec.json.encode(instance).decode(),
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
    if instance.effective_status != UP:
        checks.append(maintenance_check(record.id, REASON + instance.effective_status))
    return ServiceDefinition(record, tuple(checks))


def stored_instance(record: ServiceRecord) -> Instance | None:
    """Return the Eureka instance stored in a service, or None if it has none."""
    if not record.id.startswith(PREFIX):
        return None
    try:
        return msgspec.json.decode(record.meta.get(META_KEY, ""), type=Instance)
    except msgspec.DecodeError, RecursionError:
        # An ordinary service was registered with a Eureka-style ID.
        return None


def catalog_status(row: ServiceRow, *, ignores_agent: bool) -> str:
    """Map a service's checks and maintenance mode to a Eureka status.

    With `ignores_agent`, a failure of the node's agent does not count.
    """
    maintenance = (NODE_MAINTENANCE, maintenance_id(row.record.id))
    is_critical = False
    for check in chain(row.node.node_checks, row.checks):
        if ignores_agent and check.record.id == SERF_CHECK_ID:
            continue
        if check.record.id in maintenance:
            word = check.record.notes.removeprefix(REASON)
            return word if word in STATUSES else OUT_OF_SERVICE
        is_critical |= check.record.status == HealthStatus.CRITICAL
    return DOWN if is_critical else UP


# -- as clients read them ---------------------------------------------------------------------


def ordinary_instance(row: ServiceRow) -> Instance:
    """Present an instance that was not registered through Eureka as if it had been."""
    record = row.record
    # Clients connect to `hostName` and may be unable to resolve node names, so use the address.
    address = record.address or row.node.body.address
    return Instance(
        id=f"{row.node.name}:{record.id}",
        # Clients build URLs from the host and port, so IPv6 needs brackets.
        host=f"[{address}]" if ":" in address else address,
        address=address,
        port=Port(record.port, True),
        texts={"vipAddress": record.name, "secureVipAddress": record.name},
        metadata=record.meta,
    )


def instance_json(app: str, instance: Instance, status: str, action: str) -> dict[str, Any]:
    """Return an instance in Eureka's JSON form. `action` tells a client how to apply it."""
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
        # Strings, as in Netflix's server.
        "lastUpdatedTimestamp": str(instance.registered_ms),
        "lastDirtyTimestamp": str(instance.dirty_ms),
        "actionType": action,
    }


def _data_center_json(info: Mapping[str, Any]) -> dict[str, Any]:
    name, metadata = _text(info, "name"), info.get("metadata")
    if name not in _DATA_CENTERS or (name == "Amazon" and not isinstance(metadata, dict)):
        name = "MyOwn"
    found = {"@class": _DATA_CENTERS[name], "name": name}
    return {**found, "metadata": metadata} if name == "Amazon" else found


def _port_json(port: Port) -> dict[str, object]:
    return {"$": port.number, "@enabled": str(port.is_enabled).lower()}
