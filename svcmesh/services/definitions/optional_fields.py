"""Parses and renders a service's optional fields, such as named ports, socket path and locality.

Definitions and API responses use the same JSON form. Unset fields are omitted.
"""

from collections.abc import Mapping
from typing import Any

from svcmesh.catalog.records import Locality, NamedPort, ServiceRecord
from svcmesh.lib.golang.formats import PORT_MAX
from svcmesh.lib.golang.json_fields import JsonFields


def read_ports(fields: JsonFields) -> tuple[int, tuple[NamedPort, ...]]:
    """Read `Port` and `Ports`. Return the default port and the named ports, in the given order.

    Raises:
        FieldError: The named ports are invalid, or `Port` differs from their default.
    """
    port, given = fields.integer("Port"), fields.nested_list("Ports")
    if not given:
        return port, ()
    ports: dict[str, NamedPort] = {}
    for entry in given:
        if entry is None or not (name := entry.string("Name")):
            raise fields.error("Invalid Ports: every port must have a Name")
        number, is_default = entry.integer("Port"), entry.boolean("Default")
        entry.finish()
        if name in ports:
            raise fields.error(f'Invalid Ports: duplicate port name "{name}"')
        if not 0 < number <= PORT_MAX:
            raise fields.error(
                f'Invalid Ports: port "{name}" must be between 1 and {PORT_MAX}, got {number}'
            )
        ports[name] = NamedPort(name, number, is_default or len(given) == 1)
    defaults = [named.port for named in ports.values() if named.is_default]
    if len(defaults) != 1:
        raise fields.error(f"Invalid Ports: exactly one must be the Default, got {len(defaults)}")
    # Clients send back what they have read, which has both fields.
    if port not in (0, defaults[0]):
        raise fields.error(
            f"Invalid Port: with Ports, it must be omitted or equal the default port "
            f"{defaults[0]}, got {port}"
        )
    return defaults[0], tuple(ports.values())


def default_port(service: Mapping[str, Any]) -> int:
    """Return the `Port` of a service in API format or, if it is 0, its default named port.

    Return 0 if the service has neither.
    """
    defaults = (port["Port"] for port in service.get("Ports") or () if port.get("Default"))
    return int(service.get("Port") or next(defaults, 0))


def read_locality(fields: JsonFields) -> Locality | None:
    """Read the `Locality` of a service or node. Return None if it is absent or empty.

    Raises:
        FieldError: The locality has a zone but no region.
    """
    given = fields.nested("Locality")
    if given is None:
        return None
    region, zone = given.string("Region"), given.string("Zone")
    given.finish()
    if zone and not region:
        raise fields.error("Invalid Locality: Zone cannot be set without Region")
    return Locality(region, zone) if region else None


def locality_json(locality: Locality) -> dict[str, str]:
    return {"Region": locality.region, "Zone": locality.zone}


def optional_json(record: ServiceRecord, prefix: str = "") -> dict[str, object]:
    """Return those of a service's `OptionalServiceFields` that are set, as JSON fields.

    API responses and persisted definitions all include this result. `prefix` is prepended to each
    field name.
    """
    value: dict[str, object] = {}
    if record.ports:
        value[f"{prefix}Ports"] = [
            {"Name": named.name, "Port": named.port, "Default": named.is_default}
            for named in record.ports
        ]
    if record.socket_path:
        value[f"{prefix}SocketPath"] = record.socket_path
    if record.locality is not None:
        value[f"{prefix}Locality"] = locality_json(record.locality)
    return value
