"""Config entries and intentions as users write them: over HTTP, in files, in Consul's snapshots."""

from typing import Any, Final

from msgspec import Struct

from svcmesh.errors import IntentionError
from svcmesh.lib.golang.json_fields import FieldError, JsonFields

DEFAULTS: Final = "service-defaults"
PROXY: Final = "proxy-defaults"
INTENTIONS: Final = "service-intentions"
RESOLVER: Final = "service-resolver"
GLOBAL: Final = "global"
KINDS: Final = (DEFAULTS, PROXY, INTENTIONS)
NOT_BUILT: Final = (
    "service-router", "service-splitter", RESOLVER, "ingress-gateway",
    "terminating-gateway", "mesh", "exported-services", "sameness-group", "api-gateway",
    "http-route", "tcp-route", "inline-certificate", "file-system-certificate", "jwt-provider",
    "control-plane-request-limit",
)  # fmt: skip
PROTOCOLS: Final = ("", "tcp", "http", "http2", "grpc")
NAME_BYTES_MAX: Final = 255
ALL: Final = "*"
"""In place of a name: every service."""
ALLOW: Final = "allow"
DENY: Final = "deny"


class EntryDefinition(Struct, frozen=True):
    """A config entry."""

    kind: str
    name: str
    fields: dict[str, Any]
    """As the API shows them."""


def parse_entry(fields: JsonFields) -> EntryDefinition:
    """Read an entry, as the API and `config_entries.bootstrap` have it.

    Raises:
        FieldError, IntentionError: It is none, or asks for what is not built.
    """
    kind, name = fields.string("Kind").lower(), fields.string("Name")
    if problem := kind_problem(kind):
        raise FieldError(problem)
    refuse_tenants(fields, "Namespace", "Partition")
    shown: dict[str, Any] = {}
    if kind == PROXY:
        name = GLOBAL
        shown["Config"] = fields.mapping("Config")
    elif kind == DEFAULTS:
        shown["Protocol"] = fields.string("Protocol").lower()
        if shown["Protocol"] not in PROTOCOLS:
            expected = ", ".join(filter(None, PROTOCOLS))
            raise FieldError(f"Protocol: expected one of {expected}")
    else:
        shown["Sources"] = _sources(fields)
    if not name:
        raise FieldError("Bad request: Name: a config entry needs one")
    if meta := fields.strings_map("Meta"):
        shown["Meta"] = meta
    fields.refuse(
        {
            "mesh gateways": ("MeshGateway",),
            "paths without a certificate for a whole service": ("Expose",),
            "transparent proxies": ("Mode", "TransparentProxy"),
            "upstreams in settings": ("UpstreamConfig",),
            "destinations outside": ("Destination", "ExternalSNI"),
            "extensions of Envoy": ("EnvoyExtensions",),
            "access logs of proxies": ("AccessLogs",),
            "limits of connections": ("MaxInboundConnections", "RateLimits"),
            "tokens in calls": ("JWT",),
            "calls without certificates": ("MutualTLSMode",),
            "balancing connections within a proxy": ("BalanceInboundConnections",),
        }
    )
    fields.skip("CreateIndex", "ModifyIndex", "Hash", "Status")
    fields.finish()
    return EntryDefinition(kind, name, shown)


def _sources(fields: JsonFields) -> list[dict[str, Any]]:
    sources = []
    for one in fields.nested_list("Sources"):
        if one is None:
            continue
        if one.nested_list("Permissions"):
            raise FieldError("Sources.Permissions: rules about paths and methods are not built")
        source = {
            "Name": one.string("Name"),
            "Action": one.string("Action").lower(),
            "Description": one.string("Description"),
        }
        kind = one.string("Type") or "consul"
        one.skip("Precedence", "LegacyID", "LegacyMeta", "LegacyCreateTime", "LegacyUpdateTime")
        refuse_tenants(one, "Namespace", "Partition")
        one.refuse({"cluster peerings": ("Peer", "SamenessGroup")})
        one.finish()
        check_intention(source["Name"], "any", source["Action"], kind)
        sources.append(source)
    names = [source["Name"].lower() for source in sources]
    if twice := next((name for name in names if names.count(name) > 1), None):
        raise FieldError(f"Sources: {twice!r} is there twice")
    return sources


def refuse_tenants(fields: JsonFields, *names: str) -> None:
    """Read fields that name a namespace or partition: there is one, called `default`.

    Raises:
        FieldError: One names another.
    """
    for name in names:
        if (given := fields.string(name)) not in ("", "default"):
            raise fields.error(f"{name}: there is only one, 'default', got {given!r:.60}")


def kind_problem(kind: str) -> str:
    """Why there are no entries of a kind; empty: there are."""
    if kind in KINDS:
        return ""
    if kind in NOT_BUILT:
        hint = ": for failover to another datacenter, use a prepared query as the upstream"
        return f"config entries of kind {kind!r} are not built{hint if kind == RESOLVER else ''}"
    return f"invalid config entry kind: {kind!r}"


def check_intention(source: str, destination: str, action: str, kind: str = "consul") -> None:
    """Go on if an intention makes sense.

    Raises:
        IntentionError: With what is wrong.
    """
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
            raise IntentionError(f"{side}: at most {NAME_BYTES_MAX} bytes")
