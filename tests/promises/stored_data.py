"""A cluster with every kind of stored data, to record a release and to check later ones against it.

The recording has the data directories of three servers and a client agent, a snapshot, and the
responses that the release gave (`responses.json`). Nothing in it expires within ten years.
"""

import base64
import contextlib
import json
import urllib.request
from pathlib import Path

from tests.interop.processes import Svcmesh, fetch, killed_on_exit, wait_until

ROOT = Path(__file__).parents[2]
KEY = base64.b64encode(b"promise-promise-promise-promise!").decode()
TOKEN = "11111111-2222-3333-4444-555555555555"
ADDRESSES = {"s1": "127.0.0.2", "s2": "127.0.0.3", "s3": "127.0.0.4", "c1": "127.0.0.5"}
SETTINGS = {
    "encrypt": KEY,
    "retry_join": ["127.0.0.2"],
    "retry_interval": "1s",
    "leave_on_terminate": False,
    "connect": {"enabled": True},
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "tokens": {"initial_management": TOKEN, "agent": TOKEN},
    },
}

PASSING = {"TTL": "87600h", "Status": "passing"}
SESSION = "{session}"
WRITES = [
    ("s1", "PUT kv/app/color?flags=7", "blue"),
    ("s1", "PUT kv/app/%F0%9F%8C%8D%20key", "world"),
    ("s1", "PUT kv/app/deleted", "x"),
    ("s1", "DELETE kv/app/deleted", None),
    ("s1", f"PUT kv/locks/leader?acquire={SESSION}", "s1"),
    ("s1", "PUT acl/policy", {"Name": "reader", "Rules": 'key_prefix "" { policy = "read" }'}),
    ("s1", "PUT acl/role", {"Name": "readers", "Policies": [{"Name": "reader"}]}),
    ("s1", "PUT acl/token", {"Description": "reader", "Roles": [{"Name": "readers"}]}),
    ("s1", "PUT config", {"Kind": "service-defaults", "Name": "web", "Protocol": "tcp"}),
    ("s1", "PUT connect/intentions/exact?source=web&destination=db", {"Action": "allow"}),
    ("s1", "PUT agent/service/register", {"Name": "cache", "Port": 6379, "Check": PASSING}),
    (
        "c1",
        "PUT agent/service/register",
        {"Name": "web", "Port": 80, "Tags": ["blue"], "Meta": {"v": "1"}, "Check": PASSING},
    ),
    ("c1", "PUT agent/service/register", {"Name": "db", "Port": 5432, "Address": "127.0.0.99"}),
    ("c1", "PUT agent/service/maintenance/db?enable=true&reason=moving", None),
    ("c1", "PUT agent/check/register", {"Name": "disk", **PASSING}),
    (
        "c1",
        "PUT agent/service/register",
        {"Name": "queue", "Port": 5672, "Check": {"Tag": "primary", "TTL": "87600h"}},
    ),
    (
        "c1",
        "PUT agent/service/register",
        {"Name": "api", "Ports": [{"Name": "http", "Port": 8080, "Default": True}]},
    ),
    (
        "c1",
        "PUT catalog/register",
        {"Node": "legacy", "Address": "127.0.0.77", "Service": {"Service": "mail", "Port": 25}},
    ),
    ("s1", "PUT catalog/register", {"Node": "deleted", "Address": "127.0.0.78"}),
    ("s1", "PUT catalog/deregister", {"Node": "deleted"}),
    ("s1", "POST query", {"Name": "near-web", "Service": {"Service": "web", "Tags": ["blue"]}}),
    ("c1", "PUT routing/web", {"Failover": ["blue.web"]}),
    ("c1", "PUT routing/*", {"NearestN": 1}),
]

STORE_READS = ["kv/?recurse", "session/list", "acl/policies", "acl/roles", "acl/tokens"]
STORE_READS += ["config/service-defaults", "connect/intentions", "connect/ca/roots"]
SHARED_READS = ["query", "routing", "catalog/service/mail"]
LOCAL_READS = ["agent/services", "agent/checks", "catalog/nodes"]
"""A snapshot lacks these, because each agent stores its own registrations."""
READS = {
    "s1": [*STORE_READS, *SHARED_READS, *LOCAL_READS],
    "c1": [*SHARED_READS, *LOCAL_READS],
}


def start(name, folder, *, servers=3):
    settings = SETTINGS | ({"server": True, "bootstrap_expect": servers} if name[0] == "s" else {})
    file = folder / f"{name}.json"
    file.write_text(json.dumps(settings))
    return Svcmesh(name, ADDRESSES[name], folder, f"-config-file={file}", tree=ROOT)


@contextlib.contextmanager
def cluster(folder, names=tuple(ADDRESSES)):
    """Start agents on the data directories in `folder`, and yield them by name."""
    servers = sum(name[0] == "s" for name in names)
    agents = {name: start(name, folder, servers=servers) for name in names}
    with killed_on_exit(*agents.values()):
        for agent in agents.values():
            wait_until(lambda one=agent: read(one, "acl/token/self"), what=agent.output)
        yield agents


def read(agent, path):
    """Return a response, without the indexes that each agent assigns to catalog records."""
    response = agent.http(f"/v1/{path}", token=TOKEN)
    return response if path in STORE_READS else _without_indexes(response)


def _without_indexes(value):
    if isinstance(value, list):
        return [_without_indexes(one) for one in value]
    if isinstance(value, dict):
        return {key: _without_indexes(one) for key, one in value.items() if "Index" not in key}
    return value


def snapshot_request(agent, archive=None):
    """Save a snapshot and return it, or restore `archive`."""
    url, method = f"http://{agent.address}:8500/v1/snapshot", "PUT" if archive else "GET"
    return fetch(urllib.request.Request(url, archive, {"X-Consul-Token": TOKEN}, method=method))


def record(folder):
    """Fill a new cluster in `folder`, save its responses and a snapshot there, and stop it."""
    with cluster(folder) as agents:
        first = agents["s1"]
        keeper = {"Name": "keeper", "NodeChecks": []}
        session = first.http("/v1/session/create", method="PUT", body=keeper, token=TOKEN)["ID"]
        for name, request, body in WRITES:
            method, path = request.replace(SESSION, session).split()
            agents[name].http(f"/v1/{path}", method=method, body=body, token=TOKEN)

        def agree():
            paths = [*SHARED_READS, "catalog/nodes"]
            return all(read(first, path) == read(agents["c1"], path) for path in paths)

        wait_until(agree, what="the catalogs agree")
        wait_until(lambda: read(first, "connect/ca/roots")["Roots"], what="a CA root")
        responses = {
            name: {path: read(agents[name], path) for path in paths}
            for name, paths in READS.items()
        }
        (folder / "responses.json").write_text(json.dumps(responses, indent=1))
        (folder / "backup.snap").write_bytes(snapshot_request(first))
        for agent in reversed(agents.values()):
            agent.terminate()
    for name in ADDRESSES:
        (folder / f"{name}.log").unlink()
        (folder / f"{name}.json").unlink()
