"""Parses and validates config entries and intentions from HTTP, files and Consul snapshots."""

from typing import Any, Final

from msgspec import Struct

from svcmesh.errors import IntentionError
from svcmesh.lib.golang.json_fields import FieldError, JsonFields
from svcmesh.services.definitions.mesh_modes import read_mesh_gateway, read_mode, read_proxy_mode

DEFAULTS: Final = "service-defaults"
PROXY: Final = "proxy-defaults"
INTENTIONS: Final = "service-intentions"
RESOLVER: Final = "service-resolver"
GLOBAL: Final = "global"
KINDS: Final = (DEFAULTS, PROXY, INTENTIONS)
UNSUPPORTED_KINDS: Final = (
    "service-router", "service-splitter", RESOLVER, "ingress-gateway",
    "terminating-gateway", "mesh", "exported-services", "sameness-group", "api-gateway",
    "http-route", "tcp-route", "inline-certificate", "file-system-certificate", "jwt-provider",
    "control-plane-request-limit",
)  # fmt: skip
PROTOCOLS: Final = ("", "tcp", "http", "http2", "grpc")
NAME_BYTES_MAX: Final = 255
ALL: Final = "*"
"""The wildcard that matches every service name."""
ALLOW: Final = "allow"
DENY: Final = "deny"


class EntryDefinition(Struct, frozen=True):
    """A validated configuration entry, such as `service-defaults`."""

    kind: str
    name: str
    fields: dict[str, Any]
    """The remaining fields, in the JSON form of the HTTP API."""


def parse_entry(fields: JsonFields) -> EntryDefinition:
    """Parse a config entry from an API request or from `config_entries.bootstrap`.

    Raises:
        FieldError, IntentionError: The entry is invalid or uses an unsupported feature.
    """
    kind, name = fields.string("Kind").lower(), fields.string("Name")
    if problem := kind_problem(kind):
        raise FieldError(problem)
    require_default_tenant(fields, "Namespace", "Partition")
    parsed: dict[str, Any] = {}
    if kind == PROXY:
        name = GLOBAL
        parsed["Config"] = fields.mapping("Config")
    elif kind == DEFAULTS:
        parsed["Protocol"] = fields.string("Protocol").lower()
        if parsed["Protocol"] not in PROTOCOLS:
            expected = ", ".join(filter(None, PROTOCOLS))
            raise FieldError(f"Protocol: expected one of {expected}")
    else:
        parsed["Sources"] = _sources(fields)
    if kind != INTENTIONS:
        parsed |= _modes(fields)
    if not name:
        raise FieldError("Bad request: Name: a config entry requires a name")
    if meta := fields.strings_map("Meta"):
        parsed["Meta"] = meta
    fields.reject_unsupported(
        {
            "exposed paths in config entries": ("Expose",),
            "transparent proxies": ("TransparentProxy",),
            "upstream defaults": ("UpstreamConfig",),
            "external destinations": ("Destination", "ExternalSNI"),
            "Envoy extensions": ("EnvoyExtensions",),
            "proxy access logs": ("AccessLogs",),
            "connection and rate limits": ("MaxInboundConnections", "RateLimits"),
            "JWT requirements": ("JWT",),
            "timeouts in config entries": ("LocalConnectTimeoutMs", "LocalRequestTimeoutMs"),
            "failover policies": ("FailoverPolicy", "PrioritizeByLocality"),
            "inbound connection balancers": ("BalanceInboundConnections",),
        }
    )
    fields.skip("CreateIndex", "ModifyIndex", "Hash", "Status")
    fields.finish()
    return EntryDefinition(kind, name, parsed)


def _modes(fields: JsonFields) -> dict[str, Any]:
    """Read those of `Mode`, `MutualTLSMode` and `MeshGateway` that are set."""
    gateway = read_mesh_gateway(fields)
    return {
        **read_proxy_mode(fields),
        **read_mode(fields, "MutualTLSMode", "strict", "other mutual TLS modes"),
        **({"MeshGateway": gateway} if gateway else {}),
    }


def _sources(fields: JsonFields) -> list[dict[str, Any]]:
    sources = []
    for source_fields in fields.nested_list("Sources"):
        if source_fields is None:
            continue
        if source_fields.nested_list("Permissions"):
            raise FieldError(
                "Sources.Permissions: L7 intentions (paths and methods) are not supported"
            )
        source = {
            "Name": source_fields.string("Name"),
            "Action": source_fields.string("Action").lower(),
            "Description": source_fields.string("Description"),
        }
        kind = source_fields.string("Type") or "consul"
        source_fields.skip(
            "Precedence", "LegacyID", "LegacyMeta", "LegacyCreateTime", "LegacyUpdateTime"
        )
        require_default_tenant(source_fields, "Namespace", "Partition")
        source_fields.reject_unsupported({"cluster peerings": ("Peer", "SamenessGroup")})
        source_fields.finish()
        check_intention(source["Name"], "any", source["Action"], kind)
        sources.append(source)
    names = [source["Name"].lower() for source in sources]
    if duplicate := next((name for name in names if names.count(name) > 1), None):
        raise FieldError(f"Sources: {duplicate!r} is listed more than once")
    return sources


def require_default_tenant(fields: JsonFields, *names: str) -> None:
    """Raise `FieldError` unless each namespace or partition field is empty or `default`."""
    for name in names:
        if (given := fields.string(name)) not in ("", "default"):
            raise fields.error(f"{name}: only 'default' is supported, got {given!r:.60}")


def kind_problem(kind: str) -> str:
    """Return an error message if a config entry kind is unsupported or invalid, else ""."""
    if kind in KINDS:
        return ""
    if kind in UNSUPPORTED_KINDS:
        hint = ": for failover to another datacenter, use a prepared query as the upstream"
        return (
            f"config entries of kind {kind!r} are not supported{hint if kind == RESOLVER else ''}"
        )
    return f"invalid config entry kind: {kind!r}"


def check_intention(source: str, destination: str, action: str, kind: str = "consul") -> None:
    """Raise `IntentionError` if an intention's names, action or source type are invalid."""
    if action not in (ALLOW, DENY):
        raise IntentionError(f"Action must be set to 'allow' or 'deny', got {action!r}")
    if kind != "consul":
        raise IntentionError("SourceType must be set to 'consul'")
    for side, name in (("SourceName", source), ("DestinationName", destination)):
        if not name:
            raise IntentionError(f"{side} must be set")
        if ALL in name and name != ALL:
            raise IntentionError(f"{side}: wildcard '*' cannot be used with partial values")
        try:
            size_bytes = len(name.encode())
        except UnicodeEncodeError:
            raise IntentionError(f"{side}: expected UTF-8") from None
        if size_bytes > NAME_BYTES_MAX:
            raise IntentionError(f"{side}: must be at most {NAME_BYTES_MAX} bytes")
