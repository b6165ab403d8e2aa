"""A valid body for each route."""

from tests.svcmesh.api import fuzzing as seeds

UUID = "40e4a748-2192-161a-0510-9bf59fe950b5"
KV_OPERATION = {
    "KV": {"Verb": "set", "Key": "k", "Value": "eA==", "Flags": 1, "Index": 0, "Session": UUID}
}
PROBES: list[dict[str, object]] = [
    {"TTL": "10m", "DeregisterCriticalServiceAfter": "2h"},
    {"HTTP": "http://127.0.0.1:1/", "Header": {"a": ["b"]}, "Method": "PUT", "Interval": "1h"},
    {"TCP": "127.0.0.1:1", "Interval": "1h", "SuccessBeforePassing": 2},
    {"UDP": "127.0.0.1:1", "Interval": "1h", "OutputMaxSize": 100},
    {"GRPC": "127.0.0.1:1/web", "GRPCUseTLS": True, "Interval": "1h", "Timeout": "1s"},
    {"AliasNode": "", "AliasService": "web"},
]
CHECK = {"Node": "fx", "CheckID": "d", "Name": "d", "Status": "passing", "ServiceID": ""}
INTENTION = {"SourceName": "a", "DestinationName": "x", "Action": "deny", "Description": "d"}
SEEDS: dict[str, list[object]] = {
    "/v1/agent/check/register": [
        {"ID": "c", "Name": "c", "ServiceID": "s", "Notes": "n", "Status": "passing", **probe}
        for probe in PROBES
    ],
    "/v1/agent/check/update/": [{"Status": "passing", "Output": "o"}],
    "/v1/agent/service/register": [
        {**seeds.AGENT_SERVICE, "Check": {"CheckID": "c", **probe}, "Checks": [{"TTL": "5m"}]}
        for probe in PROBES
    ],
    "/v1/agent/connect/authorize": [
        {"Target": "x", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/web"}
    ],
    "/v1/config": [
        {"Kind": "service-defaults", "Name": "x", "Protocol": "http"},
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"a": 1}},
        {"Kind": "service-intentions", "Name": "x", "Sources": [{"Name": "a", "Action": "deny"}]},
    ],
    "/v1/connect/ca/configuration": [{"Provider": "consul", "Config": {"LeafCertTTL": "72h"}}],
    "/v1/connect/intentions": [INTENTION],
    "/v1/connect/intentions/": [INTENTION],
    "/v1/connect/intentions/exact": [{"Action": "deny", "Meta": {"a": "b"}}],
    "/v1/catalog/register": [seeds.REGISTRATION],
    "/v1/catalog/deregister": [seeds.DEREGISTRATION],
    "/v1/coordinate/update": [seeds.COORDINATE],
    "/v1/event/fire/": ["payload"],
    "/v1/kv/": ["value"],
    "/v1/operator/autopilot/configuration": [
        {
            "CleanupDeadServers": True, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250,
            "MinQuorum": 0, "ServerStabilizationTime": 10_000_000_000, "RedundancyZoneTag": "",
            "DisableUpgradeMigration": False, "UpgradeVersionTag": "", "ModifyIndex": 4,
        }
    ],
    "/v1/operator/keyring": [{"Key": "MDEyMzQ1Njc4OWFiY2RlZg=="}],
    "/v1/query": [
        {
            "Name": "q", "Session": "", "Token": "", "DNS": {"TTL": "10s"},
            "Template": {"Type": "name_prefix_match", "Regexp": "^q-(.*)$"},
            "Service": {
                "Service": "${match(1)}", "Near": "_agent", "OnlyPassing": True, "Tags": ["a"],
                "Failover": {"NearestN": 2, "Datacenters": ["dc2"]}, "NodeMeta": {"a": "b"},
                "ServiceMeta": {"a": "b"}, "IgnoreCheckIDs": ["c"], "Connect": False,
            },
        },
        {"Name": "plain", "Service": {"Service": "web"}},
    ],
    "/v1/session/create": [
        {
            "Name": "s", "Node": "n1", "LockDelay": "15s", "Behavior": "delete", "TTL": "30s",
            "NodeChecks": ["serfHealth"], "Checks": ["serfHealth"],
            "ServiceChecks": [{"ID": "ok", "Namespace": ""}],
        }
    ],
    "/v1/snapshot": ["no snapshot"],
    "/v1/catalog/import": ["no journal"],
    "/v1/txn": [
        [KV_OPERATION, {"KV": {"Verb": "get-tree", "Key": "k"}}],
        [
            {"Node": {"Verb": "set", "Node": {"Node": "fy", "Address": "10.0.0.8", "ID": UUID}}},
            {"Service": {"Verb": "set", "Node": "fx", "Service": {"Service": "v", "ID": "v"}}},
            {"Check": {"Verb": "set", "Check": {**CHECK, "Definition": {"TCP": "x:1"}}}},
        ],
    ],
}  # fmt: skip
SEEDS["/v1/query/"] = SEEDS["/v1/query"]
ENDLESS = {"/v1/agent/monitor"}
"""Routes that stream until the client disconnects. `test_keyring.py` covers them."""
