"""Minimal schemas of API responses, used to detect a response that is not from an agent.

A wrong address or a proxy's error page then produces a clear error before a command reads the body.
"""

from itertools import islice
from typing import Any, Final

type Shape = Any
"""A schema for a JSON value.

It is a type, None, `[shape]` for a list, `{str: shape}` for a map, `{"Name": shape}` for an object
with at least that field, or a tuple of alternatives. `{}` matches only an empty object.
"""

OBJECT: Final[Shape] = {str: object}
NAMES: Final[Shape] = [str]
"""A list of KV keys without their values."""
DONE: Final[Shape] = None
"""An empty response body."""

SHAPES: Final[dict[str, Shape]] = {
    "DELETE /v1/acl/": bool,
    "DELETE /v1/config/": ({}, bool),
    "DELETE /v1/connect/intentions": bool,
    "DELETE /v1/kv/": bool,
    "DELETE /v1/operator/": DONE,
    "DELETE /v1/routing/": DONE,
    "GET /v1/acl/": {"CreateIndex": int},
    "GET /v1/acl/auth-methods": [{"Name": str}],
    "GET /v1/acl/binding-rules": [{"ID": str}],
    "GET /v1/acl/denied": {"Tokens": [{"AccessorID": str}]},
    "GET /v1/acl/join-tokens": [{"ID": str, "Role": str}],
    "GET /v1/acl/policies": [{"ID": str}],
    "GET /v1/acl/roles": [{"ID": str}],
    "GET /v1/acl/templated-policies": {str: {"TemplateName": str}},
    "GET /v1/acl/templated-policy/": {"TemplateName": str},
    "GET /v1/acl/tokens": [{"AccessorID": str}],
    "GET /v1/acl/usage": {"Since": str, "Tokens": [{"AccessorID": str, "Seen": list}]},
    "GET /v1/agent/checks": {str: {"ServiceID": str}},
    "GET /v1/agent/connect/ca/leaf/": {"CertPEM": str},
    "GET /v1/agent/consistency": {"Peers": list},
    "GET /v1/agent/datacenters": [{"Name": str, "Lost": bool}],
    "GET /v1/agent/doctor": {"Members": list},
    "GET /v1/agent/find": {"Found": list},
    "GET /v1/agent/history": {"Changes": list},
    "GET /v1/agent/host": OBJECT,
    "GET /v1/agent/members": [{"Name": str, "Status": int}],
    "GET /v1/agent/metrics": {"Gauges": list},
    "GET /v1/agent/check-results": {str: (None, str)},
    "GET /v1/agent/self": {"Config": {"NodeName": str}},
    "GET /v1/agent/services": {str: {"ID": str}},
    "GET /v1/agent/store-move/": {"Lines": list},
    "GET /v1/agent/store-return/offer": {"Edition": int},
    "GET /v1/agent/why/": {"Status": str},
    "GET /v1/agent/why/dns/": {"Instances": list, "Policy": str},
    "GET /v1/agent/why/query/": {"Instances": list, "Service": str, "HasFailover": bool},
    "GET /v1/agent/why/service/": {"Instances": list},
    "GET /v1/catalog/datacenters": [str],
    "GET /v1/catalog/node/": (None, {"Services": (None, OBJECT)}),
    "GET /v1/catalog/nodes": [{"Node": str}],
    "GET /v1/catalog/service/": [{"Node": str}],
    "GET /v1/catalog/services": ({str: [str]}, [{"Service": str}]),
    "PUT /v1/catalog/import": {"Written": int, "Deleted": int},
    "GET /v1/config/": (None, {"Kind": str}, [{"Kind": str}]),
    "GET /v1/connect/ca/configuration": {"Config": OBJECT},
    "GET /v1/connect/ca/roots": {"Roots": list},
    "GET /v1/connect/intentions": [{"SourceName": str}],
    "GET /v1/connect/intentions/check": {"Allowed": bool},
    "GET /v1/connect/intentions/match": {str: (None, [{"SourceName": str}])},
    "GET /v1/connect/intentions/seen": [{"Destination": str}],
    "GET /v1/connect/intentions/why": {"Allowed": bool},
    "GET /v1/coordinate/datacenters": [{"Coordinates": list}],
    "GET /v1/coordinate/nodes": [{"Coord": OBJECT}],
    "GET /v1/discovery-chain/": {"Chain": OBJECT},
    "GET /v1/event/list": [{"ID": str}],
    "GET /v1/exported-services": [{"Service": str}],
    "GET /v1/health/": [({"CheckID": str}, {"Checks": list})],
    "GET /v1/kv/": [{"Key": str}],
    "GET /v1/lookups": {"Lookups": [{"Name": str}], "Unused": [str]},
    "GET /v1/operator/autopilot/configuration": {"ModifyIndex": int},
    "GET /v1/operator/autopilot/state": {"Servers": OBJECT},
    "GET /v1/operator/keyring": [{"NumNodes": int, "WAN": bool}],
    "GET /v1/operator/raft/configuration": {"Servers": list},
    "GET /v1/operator/usage": {"Usage": {str: {"BillableServiceInstances": int}}},
    "GET /v1/peerings": [{"Name": str, "State": str}],
    "GET /v1/routing": [{"Name": str, "Targets": list}],
    "GET /v1/routing/": {"Name": str, "Targets": list},
    "GET /v1/session/": [{"ID": str}],
    "GET /v1/status/leader": str,
    "GET /v1/acl/replication": {"SourceDatacenter": str},
    "POST /v1/acl/login": {"SecretID": str},
    "POST /v1/acl/logout": bool,
    "POST /v1/acl/templated-policy/": {"Rules": str},
    "POST /v1/connect/intentions": {"ID": str},
    "POST /v1/internal/acl/authorize": [{"Allow": bool}],
    "POST /v1/operator/keyring": DONE,
    "PUT /v1/acl/": {"CreateIndex": int},
    "PUT /v1/acl/join-token": {"Token": str, "Warnings": list},
    "PUT /v1/agent/": DONE,
    "PUT /v1/agent/reload": (DONE, {"Applied": list}),
    "PUT /v1/agent/store-": {"Lines": list},
    "PUT /v1/agent/store-return/force": bool,
    "PUT /v1/config": bool,
    "PUT /v1/connect/ca/configuration": DONE,
    "PUT /v1/connect/intentions": bool,
    "PUT /v1/event/fire/": {"ID": str},
    "PUT /v1/kv/": bool,
    "PUT /v1/node/": DONE,
    "PUT /v1/operator/autopilot/configuration": bool,
    "PUT /v1/operator/keyring": DONE,
    "PUT /v1/operator/raft/recover": {"Group": str},
    "PUT /v1/operator/raft/transfer-leader": {"Success": bool},
    "PUT /v1/routing/": {"Name": str, "Targets": list},
    "PUT /v1/session/create": {"ID": str},
    "PUT /v1/session/destroy/": bool,
    "PUT /v1/session/renew/": [{"ID": str}],
}
"""Schemas by method and path prefix. The longest matching prefix applies."""

_MISSING: Final = object()


def shape_of(method: str, path: str) -> Shape:
    """Return the schema of a svcmesh or Consul agent's response to this request."""
    request = f"{method} {path}"
    return SHAPES[max((prefix for prefix in SHAPES if request.startswith(prefix)), key=len)]


def fits(value: object, shape: Shape) -> bool:
    """Return whether `value` matches `shape`. Only the first item of a list or map is checked."""
    match shape:
        case tuple():
            return any(fits(value, item) for item in shape)
        case [item_shape]:
            return isinstance(value, list) and all(fits(item, item_shape) for item in value[:1])
        case dict() if str in shape:
            return isinstance(value, dict) and all(
                fits(item, shape[str]) for item in islice(value.values(), 1)
            )
        case dict() if shape:
            return isinstance(value, dict) and all(
                fits(value.get(name, _MISSING), field_shape) for name, field_shape in shape.items()
            )
        case type():
            return isinstance(value, shape)
        case _:
            return bool(value == shape)
