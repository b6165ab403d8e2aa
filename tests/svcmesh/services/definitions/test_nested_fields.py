"""Every object in a definition rejects the fields and values that would otherwise be ignored."""

from copy import deepcopy
from functools import partial

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.json_fields import FieldError, JsonFields
from svcmesh.services.definitions.check_parsing import CHECKS_MAX
from svcmesh.services.definitions.config_entries import NAME_BYTES_MAX, parse_entry
from svcmesh.services.definitions.external import parse_deregistration, parse_registration
from svcmesh.services.definitions.proxy_config import (
    DEFAULTS_DEPTH_MAX,
    PROXY_DEPTH_MAX,
    UPSTREAM_DEPTH_MAX,
)
from svcmesh.services.definitions.services import parse_service_definition
from svcmesh.services.definitions.watches import parse_watch_definition
from svcmesh.services.external_txn import parse_operation

parse_service = partial(parse_service_definition, where="", strict=True)


def parse_config_entry(body):
    return parse_entry(JsonFields(body))


DOCUMENTS = {
    "service": (
        parse_service,
        {
            "Name": "web",
            "Weights": {"Passing": 1},
            "TaggedAddresses": {"wan": {}},
            "Locality": {},
            "Connect": {},
            "Ports": [{"Name": "http", "Port": 80}],
            "Checks": [{"TTL": "1s", "ServiceID": "other", "Shell": "sh", "ProxyHTTP": "x"}],
            "Check": {"TCP": "db:1", "Interval": "1s"},
        },
    ),
    "proxy": (
        parse_service,
        {
            "Name": "proxy",
            "Kind": "connect-proxy",
            "Port": 1,
            "Proxy": {
                "DestinationServiceName": "web",
                "MeshGateway": {},
                "Upstreams": [
                    {"DestinationName": "db", "LocalBindPort": 2, "CentrallyConfigured": True},
                    None,
                ],
                "Expose": {"Paths": [{"ParsedFromCheck": True}, None]},
            },
        },
    ),
    "register": (
        parse_registration,
        {
            "Node": "n",
            "Address": "a",
            "Token": "t",
            "Service": {"ID": "db", "Service": "db", "ModifyIndex": 1},
            "Check": {"Name": "c", "ModifyIndex": 1},
        },
    ),
    "deregister": (parse_deregistration, {"Node": "n", "Address": "a", "Token": "t"}),
    "txn": (partial(parse_operation, Kind.NODE), {"Verb": "set", "Node": {"CreateIndex": 1}}),
    "intentions": (
        parse_config_entry,
        {
            "Kind": "Service-Intentions",
            "Name": "db",
            "ModifyIndex": 1,
            "Sources": [{"Name": "web", "Action": "Allow", "Precedence": 9}, None],
        },
    ),
    "service-defaults": (parse_config_entry, {"Kind": "service-defaults", "Name": "web"}),
    "proxy-defaults": (parse_config_entry, {"Kind": "proxy-defaults"}),
    "watch": (
        partial(parse_watch_definition, where="watches[0]"),
        {"type": "nodes", "handler_type": "http", "http_handler_config": {"path": "http://h/"}},
    ),
}
"""Valid documents and their parsers. They include the derived fields that clients send back."""


def parse_with(path, value):
    """Parse the document that `path` starts with, after setting the field that it leads to."""
    name, *keys = (int(key) if key.isdigit() else key for key in path.split("."))
    parse, document = DOCUMENTS[name]
    parent = document = deepcopy(document)
    for key in keys[:-1]:
        parent = parent[key]
    parent[keys[-1]] = value
    return parse(document)


def object_paths(path, value):
    if isinstance(value, list):
        value = dict(enumerate(value))
    elif isinstance(value, dict):
        yield path
    else:
        return
    for key, inner in value.items():
        yield from object_paths(f"{path}.{key}", inner)


def nested(depth):
    value = [1]
    for _ in range(depth - 1):
        value = {"inner": value}
    return value


@pytest.mark.parametrize("name", DOCUMENTS)
def test_unknown_field_is_rejected_at_every_level(name):
    parse, document = DOCUMENTS[name]
    assert parse(document)
    for path in object_paths(name, document):
        with pytest.raises(FieldError, match="bogus"):
            parse_with(f"{path}.bogus", {"bogus": 1})


LIMITS = [
    ("service.Namespace", "", "other", "not supported"),
    ("service.Weights.Passing", 65535, 65536, "DNS Weight"),
    ("service.Weights.Warning", 65535, 65536, "DNS Weight"),
    ("service.TaggedAddresses.wan.Port", 65535, 65536, "wan.Port"),
    ("service.Ports.0.Port", 1, 0, "between 1 and 65535"),
    ("service.Ports.0.Port", 65535, 65536, "between 1 and 65535"),
    ("service.Meta", *({f"k{n}": "" for n in range(count)} for count in (64, 65)), "more than 64"),
    ("service.Connect.SidecarService", {}, "yes", "expected an object"),
    ("service.Connect.Proxy", None, {"Command": ["x"]}, "not supported"),
    ("service.Checks", *([{"TTL": "1s"}] * n for n in (CHECKS_MAX - 1, CHECKS_MAX)), "at most"),
    ("service.Checks", [], [None], "TTL must be > 0"),
    ("service.Checks.0.TTL", "1ms", "999us", "too short"),
    ("service.Checks.0.AliasNode", "", "n", "TTL must be not be set"),
    ("service.Check", {"TTL": "0s", "Notes": "", "Interval": 0}, {"TTL": ""}, "duration"),
    ("service.Check", None, "tcp", "cannot unmarshal"),
    ("service.Check.Timeout", "1ms", "999us", "too short"),
    ("service.Check.Interval", "1ns", "0s", "Interval must be > 0"),
    ("service.Check.TTL", "0s", "1s", "cannot both"),
    ("service.Check.AliasService", "", "db", "Interval cannot be set"),
    ("service.Check.DockerContainerID", "", "db", "Args must be set"),
    ("service.Check.Status", "warning", "fine", "Status"),
    ("service.Check.Notes", "é", "\udce9", "UTF-8"),
    ("service.Check.OutputMaxSize", 0, -1, "must be positive"),
    ("service.Check.OSService", "", "db", "not supported"),
    ("proxy.Proxy", {"DestinationServiceName": "db"}, None, "must be non-empty"),
    ("proxy.Proxy.LocalServicePort", 0, -1, "between 0 and 65535"),
    ("proxy.Proxy.LocalServicePort", 65535, 65536, "between 0 and 65535"),
    ("proxy.Proxy.LocalServiceSocketPath", "", "/s", "not supported"),
    ("proxy.Proxy.MeshGateway.Mode", "local", "other", "not supported"),
    ("proxy.Proxy.Expose.Checks", False, True, "not supported"),
    ("proxy.Proxy.Upstreams.0.DestinationType", "prepared_query", "other", "DestinationType"),
    ("proxy.Proxy.Upstreams.0.DestinationPeer", "", "other", "not supported"),
    ("proxy.Proxy.Upstreams.0.LocalBindPort", 1, 0, "requires a local port"),
    ("register.Partition", "", "other", "not supported"),
    ("register.ID", "00000000-0000-0000-0000-000000000000", "0" * 32, "wrong length"),
    ("register.ID", "", "x" * 36, "improperly formatted"),
    ("register.Checks", *([{"Name": "c"}] * n for n in (CHECKS_MAX - 1, CHECKS_MAX)), "at most"),
    ("register.Service.Service", "other", "", "Must provide service name"),
    ("register.Service.Port", 65535, 65536, "Invalid Port"),
    ("register.Check.Name", "other", "", "missing CheckID"),
    ("register.Check.ExposedPort", 0, 1, "not supported"),
    ("register.Check.Definition", {"Interval": "", "Unknown": 1}, "tcp", "cannot unmarshal"),
    ("deregister.Node", "other", "", "Must provide node"),
    ("deregister.Namespace", "", "other", "not supported"),
    ("intentions.Name", "*", "", "requires a name"),
    ("intentions.Namespace", "default", "other", "only 'default'"),
    ("intentions.JWT", None, {"Providers": ["p"]}, "not supported"),
    ("intentions.Sources.0.Name", "*", "web*", "wildcard"),
    ("intentions.Sources.0.Name", "é", "\udce9", "UTF-8"),
    ("intentions.Sources.0.Name", "n", "", "must be set"),
    ("intentions.Sources.0.Name", "n" * NAME_BYTES_MAX, "é".ljust(NAME_BYTES_MAX), "at most"),
    ("intentions.Sources.0.Action", "deny", "", "Action must be"),
    ("intentions.Sources.0.Type", "consul", "other", "SourceType"),
    ("intentions.Sources.0.Partition", "default", "other", "only 'default'"),
    ("intentions.Sources.0.Peer", "", "other", "not supported"),
    ("intentions.Sources.0.Permissions", [], [{"Action": "deny"}], "L7 intentions"),
    ("intentions.Sources.1", *({"Name": n, "Action": "deny"} for n in ("api", "WEB")), "once"),
    ("service-defaults.Kind", "proxy-defaults", "mesh", "not supported"),
    ("service-defaults.Kind", "proxy-defaults", "other", "invalid config entry kind"),
    ("service-defaults.Protocol", "HTTP", "smtp", "expected one of"),
    ("service-defaults.MutualTLSMode", "strict", "permissive", "not supported"),
    ("service-defaults.MeshGateway", {"Mode": "none"}, {"Mode": "local"}, "not supported"),
    ("watch.handler_type", "http", "other", "must be script or http"),
    ("watch.http_handler_config.path", "http://other/", "", "must be a URL"),
]


@pytest.mark.parametrize(
    ("path", "valid", "invalid", "error"), LIMITS, ids=[row[0] for row in LIMITS]
)
def test_field_accepts_a_valid_value_and_rejects_an_invalid_one(path, valid, invalid, error):
    assert parse_with(path, valid)
    with pytest.raises(SvcmeshError, match=error):
        parse_with(path, invalid)


@pytest.mark.parametrize(
    ("path", "depth_max"),
    [
        ("proxy.Proxy.Config", PROXY_DEPTH_MAX),
        ("proxy.Proxy.Upstreams.0.Config", UPSTREAM_DEPTH_MAX),
        ("proxy-defaults.Config", DEFAULTS_DEPTH_MAX),
    ],
)
def test_depth_of_a_proxy_config_is_limited(path, depth_max):
    assert parse_with(path, nested(depth_max))
    with pytest.raises(FieldError, match="levels deep"):
        parse_with(path, nested(depth_max + 1))
