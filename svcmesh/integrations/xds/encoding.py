"""Resources for Envoy, written as dictionaries that read like its documentation. No I/O.

`fields.json` has the number and type of each field of the messages that we send: the classes that
Google's compiler makes of them would be 38 MB.
"""

import json
from base64 import b64decode
from collections.abc import Mapping
from functools import cache
from importlib.resources import files
from typing import Any, Final

from svcmesh.lib.golang.protobuf import message, number, text

TYPE: Final = "type.googleapis.com/"
NANOS: Final = 1_000_000_000
UINT32_MAX: Final = 2**32 - 1
FROM_ADS: Final = {"ads": {}, "resource_api_version": "V3"}
"""The config source for a resource that arrives on the same xDS stream."""

Json = dict[str, Any]
Fields = Mapping[str, tuple[int, Any]]


@cache
def _messages() -> Mapping[str, Fields]:
    found: Mapping[str, Fields] = json.loads(files(__package__).joinpath("fields.json").read_text())
    return found


def encode(name: str, value: Mapping[str, Any]) -> bytes:
    """Write the message `name`, whose fields have these values."""
    fields = _messages()[name]
    if unknown := value.keys() - fields.keys():
        raise KeyError(f"{name}: {', '.join(sorted(unknown))}")
    parts = []
    for field, (place, kind) in fields.items():
        if field not in value:
            continue
        given = value[field]
        if isinstance(given, Mapping) and _is_map(kind):
            given = [{"key": key, "value": one} for key, one in sorted(given.items())]
        parts += [
            _field(place, kind, one) for one in (given if isinstance(given, list) else [given])
        ]
    return b"".join(parts)


def duration(seconds: float) -> str:
    return f"{seconds}s"


def socket_address(host: str, port: int) -> Json:
    return {"socket_address": {"address": host, "port_value": port}}


def _is_map(kind: object) -> bool:
    return isinstance(kind, str) and _messages().get(kind, {}).keys() == {"key", "value"}


def _field(place: int, kind: Any, value: Any) -> bytes:  # noqa: ANN401 -- as `kind` says
    if isinstance(kind, dict):
        return number(place, kind[value])
    match kind:
        case "text":
            return text(place, value)
        case "bytes":
            return message(place, b64decode(value))
        case "google.protobuf.Any":
            rest = {key: one for key, one in value.items() if key != "@type"}
            inner = encode(value["@type"].removeprefix(TYPE), rest)
            return message(place, text(1, value["@type"]), message(2, inner) if inner else b"")
        case "google.protobuf.Duration":
            seconds, nanos = divmod(round(float(value.rstrip("s")) * NANOS), NANOS)
            return message(
                place, number(1, seconds) if seconds else b"", number(2, nanos) if nanos else b""
            )
        case "google.protobuf.BoolValue" | "google.protobuf.UInt32Value":
            return message(place, number(1, int(value)) if value else b"")
        case _ if "." in kind:
            return message(place, encode(kind, value))
        case _:
            return number(place, int(value))
