"""The list of probe types, and the parsing and serialization of their definitions."""

from collections.abc import Callable, Mapping
from typing import Any, Final, cast

from msgspec import Struct, json
from msgspec.structs import fields

from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.services.probes.docker import DockerProbe
from svcmesh.services.probes.grpc import GrpcProbe
from svcmesh.services.probes.h2ping import H2PingProbe
from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.probes.kind import Header, Probe, Texts
from svcmesh.services.probes.script import ScriptProbe
from svcmesh.services.probes.tcp import TcpProbe
from svcmesh.services.probes.udp import UdpProbe

KINDS: Final[tuple[type[Probe], ...]] = (
    HttpProbe,
    TcpProbe,
    UdpProbe,
    GrpcProbe,
    DockerProbe,
    ScriptProbe,
    H2PingProbe,
)
"""In order of precedence if a definition specifies several, as in Consul."""

_FIELDS: Final = {kind: fields(cast("type[Struct]", kind)) for kind in KINDS}
_TYPES: Final = {info.encode_name: info.type for infos in _FIELDS.values() for info in infos}
"""The type of each field. Probe types share some fields, which must be read only once."""
DEFAULT_TRUE: Final = frozenset(
    info.encode_name for infos in _FIELDS.values() for info in infos if info.default is True
)
"""The boolean fields that are true unless a definition sets them to false."""
_READERS: Final[Mapping[object, Callable[[JsonFields, str], object]]] = {
    str: JsonFields.string,
    bool: lambda given, key: given.boolean(key) if given.is_given(key) else key in DEFAULT_TRUE,
    Texts: JsonFields.strings,
    tuple[int, ...]: JsonFields.integers,
    Header: lambda given, key: tuple(given.string_lists_map(key).items()),
}


def read_probes(given: JsonFields) -> list[Probe]:
    """Return every probe that a check definition specifies, in order of precedence.

    Raises:
        FieldError: A field is missing or has the wrong type.
    """
    if given.is_finished:
        return []
    values = {key: _READERS[type_](given, key) for key, type_ in _TYPES.items()}
    # `ScriptArgs` is an alias of `Args`, as in Consul.
    script_args = given.strings("ScriptArgs")
    values["Args"] = values["Args"] or script_args
    if values["PassingStatusCodes"] and not values["HTTP"]:
        raise given.error("Invalid check: PassingStatusCodes requires HTTP")
    if not all(200 <= code <= 599 for code in cast("list[int]", values["PassingStatusCodes"])):
        raise given.error("Invalid check: PassingStatusCodes must be from 200 to 599")
    found = []
    for kind in KINDS:
        first, *others = _FIELDS[kind]
        if not values[first.encode_name]:
            continue
        for one in others:
            if one.required and not values[one.encode_name]:
                name = kind.TYPE.capitalize()
                raise given.error(f"Invalid check: {one.encode_name} must be set for {name} checks")
        keys = {one.name: one.encode_name for one in (first, *others)}
        keys = {name: key for name, key in keys.items() if values[key] or key in DEFAULT_TRUE}
        found.append(kind(**{name: values[key] for name, key in keys.items()}))
    return found


def probe_to_json(probe: Probe) -> dict[str, object]:
    """Serialize a probe as the JSON fields that `read_probes` accepts."""
    values: dict[str, Any] = json.decode(json.encode(probe))
    if "Header" in values:
        values["Header"] = dict(values["Header"])
    return values
