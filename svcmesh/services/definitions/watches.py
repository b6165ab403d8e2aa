"""Watch types and handlers, for the `watches` setting and for `svcmesh watch`.

Each watch type maps to a blocking query. Consul decodes the response into its Go structs and
re-encodes it for the handler, which changes the field order and adds omitted fields.
`WatchRequest.shape` reproduces those differences.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.errors import ConfigError
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.lib.golang.urls import key_path, path_segment, typed_key

Json = Any
"""A decoded JSON value from an API response. It is not validated here."""

HTTP_TIMEOUT_S: Final = 10.0

CONNECT_TYPES: Final = frozenset({"agent_service", "connect_leaf", "connect_roots"})
"""Watch types that only Consul's Go library can run."""

_TEXTS: Final = ("key", "prefix", "service", "state", "name", "filter")
NO_DEFINITION: Final[Json] = {
    "Interval": "0s",
    "Timeout": "0s",
    "DeregisterCriticalServiceAfter": "0s",
    "HTTP": "",
    "Header": None,
    "Method": "",
    "Body": "",
    "TLSSkipVerify": False,
    "TCP": "",
}
"""The zero value of a check's `Definition`, with all fields present."""

_PAIR_FIELDS: Final = (
    "Key", "CreateIndex", "ModifyIndex", "LockIndex", "Flags", "Value", "Session",
)  # fmt: skip
_SERVICE_FIELDS: Final = ("ID", "Service", "Tags", "Meta", "Port", "Address")


class Parameters(Struct, frozen=True):
    """The parameters of a watch. Each watch type accepts some and rejects the rest."""

    values: Mapping[str, str | bool | tuple[str, ...]]
    """The parameters that were given, by name."""

    def text(self, name: str) -> str:
        """Return a string parameter, or "" if it was not given."""
        return str(self.values.get(name, ""))


class WatchRequest(Struct, frozen=True):
    """The API request that a watch repeats to detect changes."""

    path: str
    query: tuple[tuple[str, str], ...] = ()
    shape: Callable[[Json], Json] = lambda value: value
    """Converts the response for the handler.

    Use named functions, so that requests compare equal.
    """
    is_event: bool = False
    """Whether the response is an event list, of which only new events go to the handler."""
    is_often_empty: bool = False
    """Whether an empty response is normal, and so no sign that ACLs have hidden results."""


class ScriptHandler(Struct, frozen=True):
    """A watch handler that runs a command with the result on standard input."""

    args: tuple[str, ...]


class HttpHandler(Struct, frozen=True):
    """A watch handler that sends the result as the body of an HTTP request."""

    url: str
    method: str = "POST"
    header: tuple[tuple[str, tuple[str, ...]], ...] = ()
    timeout_s: float = HTTP_TIMEOUT_S
    tls_skip_verify: bool = False


class WatchDefinition(Struct, frozen=True):
    """A validated entry of the agent's `watches` setting."""

    type: str
    request: WatchRequest
    handler: ScriptHandler | HttpHandler


def parse_watch_definition(obj: object, *, where: str) -> WatchDefinition:
    """Parse an entry of the `watches` setting. Raise `ConfigError` if it is invalid."""
    fields = JsonFields(obj, DecodeOptions(where))
    kind, command = fields.string("type"), fields.string("handler")
    datacenter, token = fields.string("datacenter"), fields.string("token")
    args, handler_type = fields.strings("args"), fields.string("handler_type") or "script"
    handler: ScriptHandler | HttpHandler = ScriptHandler(args or ("/bin/sh", "-c", command))
    if (http := fields.nested("http_handler_config")) is not None:
        handler = HttpHandler(
            url=http.string("path"),
            method=http.string("method") or "POST",
            header=tuple(http.string_lists_map("header").items()),
            timeout_s=http.duration_s("timeout") or HTTP_TIMEOUT_S,
            tls_skip_verify=http.boolean("tls_skip_verify"),
        )
        http.finish()
    given: dict[str, str | bool | tuple[str, ...]] = {name: fields.string(name) for name in _TEXTS}
    given["tag"] = (fields.string("tag"),) if fields.is_string("tag") else fields.strings("tag")
    given["passingonly"] = fields.boolean("passingonly")
    stale = "true" if fields.boolean("stale") else ""
    if kind in CONNECT_TYPES:
        raise fields.error(f"Watch type {kind} is not allowed in agent config")
    fields.finish()
    try:
        request = watch_request(
            kind, Parameters({name: parameter for name, parameter in given.items() if parameter})
        )
    except ConfigError as error:
        raise fields.error(str(error)) from None
    if handler_type not in ("script", "http"):
        raise fields.error(f"handler_type: must be script or http, got {handler_type}")
    if isinstance(handler, HttpHandler) != (handler_type == "http"):
        raise fields.error("http_handler_config and handler_type = http must be set together")
    if isinstance(handler, HttpHandler) and not handler.url:
        raise fields.error("http_handler_config.path: must be a URL")
    if isinstance(handler, ScriptHandler) and not (args or command):
        raise fields.error("args: must be a command to run")
    common = {"dc": datacenter, "token": token, "stale": stale}
    query = (*request.query, *((name, value) for name, value in common.items() if value))
    return WatchDefinition(kind, replace(request, query=query), handler)


def watch_request(kind: str, parameters: Parameters) -> WatchRequest:
    """Return the API request for a watch of type `kind`.

    Raises:
        ConfigError: The type is unknown or unsupported, or its parameters are invalid.
    """
    if kind in CONNECT_TYPES:
        raise ConfigError(f"Type {kind} is not supported in the CLI tool")
    if kind not in _TYPES:
        raise ConfigError(f"Unsupported watch type: {kind}")
    accepted, build = _TYPES[kind]
    request = build(parameters)
    unexpected = sorted(set(parameters.values) - accepted)
    if unexpected:
        raise ConfigError(f"Invalid parameters: [{' '.join(unexpected)}]")
    if expression := parameters.text("filter"):
        return replace(request, query=(*request.query, ("filter", expression)))
    return request


def _key(parameters: Parameters) -> WatchRequest:
    key = typed_key(parameters.text("key"))
    if not key:
        raise ConfigError("Must specify a single key to watch")
    # ACLs do not hide a single key, but deny the request.
    return WatchRequest(key_path(key), shape=_shape_pair, is_often_empty=True)


def _key_prefix(parameters: Parameters) -> WatchRequest:
    prefix = parameters.text("prefix")
    if not prefix:
        raise ConfigError("Must specify a single prefix to watch")
    return WatchRequest(key_path(typed_key(prefix)), (("recurse", ""),), _shape_pairs)


def _service(parameters: Parameters) -> WatchRequest:
    service = parameters.text("service")
    if not service:
        raise ConfigError("Must specify a single service to watch")
    tags = parameters.values.get("tag", ())
    assert isinstance(tags, tuple)
    query = [("tag", tag) for tag in tags]
    if parameters.values.get("passingonly"):
        query.append(("passing", "1"))
    return WatchRequest(f"/v1/health/service/{path_segment(service)}", tuple(query), _shape_entries)


def _checks(parameters: Parameters) -> WatchRequest:
    service, state = parameters.text("service"), parameters.text("state")
    if service and state:
        raise ConfigError("Cannot specify service and state")
    if service:
        path = f"/v1/health/checks/{path_segment(service)}"
    else:
        path = f"/v1/health/state/{path_segment(state or 'any')}"
    return WatchRequest(path, shape=_shape_checks, is_often_empty=state in ("warning", "critical"))


def _event(parameters: Parameters) -> WatchRequest:
    name = parameters.text("name")
    query = (("name", name),) if name else ()
    return WatchRequest("/v1/event/list", query, is_event=True, is_often_empty=True)


_TYPES: Final[Mapping[str, tuple[frozenset[str], Callable[[Parameters], WatchRequest]]]] = {
    "key": (frozenset({"key"}), _key),
    "keyprefix": (frozenset({"prefix"}), _key_prefix),
    "services": (frozenset({"filter"}), lambda _: WatchRequest("/v1/catalog/services")),
    "nodes": (frozenset({"filter"}), lambda _: WatchRequest("/v1/catalog/nodes")),
    "service": (frozenset({"service", "tag", "passingonly", "filter"}), _service),
    "checks": (frozenset({"service", "state", "filter"}), _checks),
    "event": (frozenset({"name"}), _event),
}


def _shape_pairs(entries: Json) -> Json:
    return [{**dict.fromkeys(_PAIR_FIELDS), "Session": "", **entry} for entry in entries]


def _shape_pair(entries: Json) -> Json:
    return _shape_pairs(entries)[0]


def _shape_checks(checks: Json) -> Json:
    return [_shape_check(check) for check in checks]


def _shape_entries(entries: Json) -> Json:
    return [
        {
            **entry,
            "Service": _shape_service(entry["Service"]),
            "Checks": _shape_checks(entry["Checks"]),
        }
        for entry in entries
    ]


def _shape_service(service: dict[str, Json]) -> dict[str, Json]:
    first = {name: service[name] for name in _SERVICE_FIELDS if name in service}
    mesh = {name: service[name] for name in ("Proxy", "Connect") if name in service}
    return first | {k: v for k, v in service.items() if k not in mesh} | mesh


def _shape_check(check: dict[str, Json]) -> dict[str, Json]:
    return {**check, "Definition": {**NO_DEFINITION, **(check.get("Definition") or {})}}


def event_index(event_id: str) -> int:
    """Return the blocking query index of a user event: the XOR of its UUID's two halves."""
    digits = event_id.replace("-", "")
    return int(digits[:16], 16) ^ int(digits[16:], 16)


def events_after(events: list[dict[str, Json]], index: int) -> list[dict[str, Json]]:
    """Return the user events after the one whose `event_index` is `index`, or all if none is."""
    for position, event in enumerate(events):
        if event_index(event["ID"]) == index:
            return events[position + 1 :]
    return events
