"""acl.md: no route gives a revoked token what was written later, or takes its writes.

The reads come from the router, so a new route is covered without a change here. Each row of
`SITUATIONS` is a way in which an agent can learn of a revocation late. Each was once an advisory.
"""

import gzip
from base64 import b64encode
from functools import partial
from unittest.mock import patch

import pytest

from svcmesh.store.log.snapshots import SnapshotMaker
from tests.simulation.cluster import RPC
from tests.simulation.kernel.network import SYNC_S, Connections
from tests.svcmesh.api.client import all_endpoints

pytestmark = pytest.mark.slow

MANAGEMENT = {"Policies": [{"Name": "global-management"}]}
BEFORE, AFTER = "markbefore0", "markafter00"
UNLISTED = ("agent/monitor", "agent/doctor", "agent/metrics", "acl/token/self")
"""A stream, two slow reports, and the one route that any token may read."""
ARGUMENTS = ("web", "c1", "any", "service-defaults/web", "web/execute", "web/explain", "app/key")
QUERIES = {
    "agent/find": ["?text=mark&in=values"],
    "connect/intentions/exact": ["?source=api&destination=web"],
    "connect/intentions/match": ["?by=destination&name=web"],
    "health/service/": ["web?routed", "web?merge-central-config", "web?cached"],
    "kv/": ["app/?recurse", "app/?keys", "app/?folder", "app/key?history", "app/key?stale"],
    "config/": ["service-defaults", "service-defaults/web?stale"],
}
WRITES = (
    ("kv/written", b"1"),
    ("txn", [{"KV": {"Verb": "set", "Key": "written", "Value": ""}}]),
    ("session/create", {}),
    ("acl/token", MANAGEMENT),
    ("acl/join-token", {"Role": "client"}),
    ("config", {"Kind": "service-defaults", "Name": "written"}),
    ("operator/autopilot/configuration", {"MaxTrailingLogs": 251}),
)
"""One write for each way into the Raft log."""


class Records:
    """One record of each kind, all of which `write` changes."""

    def __init__(self, server, client):
        self._server, self._client = server, client
        self._token = server.put("acl/token", {})["AccessorID"]
        self._policy = server.put("acl/policy", {"Name": "web"})["ID"]
        self._role = server.put("acl/role", {"Name": "web"})["ID"]
        self._query = server.post("query", {"Name": "web", "Service": {"Service": "web"}})["ID"]
        self.ids = self._token, self._policy, self._role, self._query

    def write(self, mark, *, is_store_only=False):
        put, meta, described = self._server.put, {"Meta": {"mark": mark}}, {"Description": mark}
        put("kv/app/key", mark.encode())
        put(f"kv/app/{mark}", b"")
        put("session/create", {"Name": mark, "Node": "c1", "Checks": []})
        put(f"acl/token/{self._token}", described)
        put(f"acl/policy/{self._policy}", {"Name": "web"} | described)
        put(f"acl/role/{self._role}", {"Name": "web"} | described)
        put("acl/join-token", {"Role": "client"} | described)
        put("config", {"Kind": "service-defaults", "Name": "web"} | meta)
        put("connect/intentions/exact?source=api&destination=web", {"Action": "deny"} | described)
        if is_store_only:
            return
        put(f"query/{self._query}", {"Name": "web", "Service": {"Service": "web", "Tags": [mark]}})
        put("routing/web", {"Targets": [{"Name": "web"}, {"Name": mark}]})
        put(f"event/fire/{mark}")
        check = {"TTL": "9000h", "Status": "passing", "Name": mark}
        self._client.register("web", 80, Tags=[mark], Check=check, **meta)


def shows(response, mark):
    body = gzip.decompress(response.body) if response.body[:2] == b"\x1f\x8b" else response.body
    return mark.encode() in body or b64encode(mark.encode()) in body


def reads_of(agent, records, suffix=""):
    """Return each URL that shows a record on this agent, with the parameter that makes it wait."""
    urls = []
    for method, path in sorted(all_endpoints()):
        route = path.removeprefix("/v1/")
        if method == "GET" and path.startswith("/v1/") and route not in UNLISTED:
            arguments = (*ARGUMENTS, *records.ids) if route.endswith("/") else ("",)
            urls += [route + one for one in (*arguments, *QUERIES.get(route, ()))]
    found = {}
    for url in (extended(one, suffix) for one in urls):
        if shows(response := agent.http("GET", url), BEFORE):
            content_hash = response.headers.get("x-consul-contenthash")
            found[url] = f"hash={content_hash}" if content_hash else f"index={response.index}"
    return found


def extended(url, parameter):
    return f"{url}{'&' if '?' in url else '?'}{parameter}" if parameter else url


def no_fault(cluster, revoke, send):
    send(waits=True)
    cluster.advance(1)
    revoke(delay_s=1)
    send()


def short_cut(cluster, revoke, send):
    send(waits=True)
    cluster.isolate(cluster["s2"], traffic=RPC, among=cluster.servers())
    revoke(is_store_only=True)
    send()
    cluster.advance(0.1)


def long_cut(cluster, revoke, send):
    cluster.isolate(cluster["s2"], traffic=RPC, among=[cluster["s1"]])
    cluster.advance(35)
    revoke(is_store_only=True)
    send(with_keyring=True)
    cluster.advance(1)


def one_way_cut(cluster, revoke, send):
    send(waits=True)
    for other in "s1", "s3":
        cluster.drop(cluster["s2"], cluster[other], Connections(RPC))
    cluster["s2"].restart()
    cluster.advance(5)
    revoke(is_store_only=True)
    send()
    cluster.advance(1)


def restart(cluster, revoke, send):
    with patch.object(SnapshotMaker, "is_due", True):
        cluster["s1"].put("kv/a", 1)
        cluster.advance(1)
    cluster["s2"].kill()
    revoke()
    cluster.isolate(cluster["s2"], traffic=RPC)
    cluster["s2"].start()
    send(with_keyring=True)
    cluster.advance(0.5)


def leader_dies(cluster, revoke, send):
    def kill_during(request):
        followers = cluster["s2"], cluster["s3"]
        for follower in followers:
            follower.sync_s = 0.1
        request()
        cluster.advance(0.05)
        cluster["s1"].kill()
        for follower in followers:
            follower.sync_s = SYNC_S
        cluster.advance(0.05)

    revoke(last_step=kill_during)
    send()


SITUATIONS = [
    *((no_fault, name) for name in ("s1", "s2", "c1", "t1")),
    *((one, "s2") for one in (short_cut, long_cut, one_way_cut, restart, leader_dies)),
    (leader_dies, "c1"),
]


@pytest.mark.parametrize(
    ("situation", "name"), SITUATIONS, ids=[f"{one.__name__}-{name}" for one, name in SITUATIONS]
)
def test_revoked_token_reads_nothing_new_and_writes_nothing(cluster, situation, name):
    s1, _, _, c1, *_ = cluster.start("s1 s2 s3 c1" + " t1" * (name == "t1"), secure=True)
    agent, suffix = cluster[name], "dc=dc1" * (name == "t1")
    records = Records(s1, c1)
    records.write(BEFORE)
    tokens = {how: s1.put("acl/token", MANAGEMENT) for how in ("kept", "deleted", "emptied")}
    cluster.advance(3)
    reads, pending = reads_of(agent, records, suffix), []
    assert len(reads) > 30

    def send(*, waits=False, with_keyring=False):
        keyring = [("operator/keyring", {"Key": cluster.security.keys["dc1"]})] * with_keyring
        for how, token in tokens.items():
            begin = partial(agent.begin, token=token["SecretID"])
            for url, known in reads.items():
                target = extended(url, f"{known}&wait=20s") if waits else url
                pending.append((how, "GET", target, begin("GET", target)))
            for url, body in () if waits else (*WRITES, *keyring):
                pending.append((how, "PUT", url, begin("PUT", extended(url, suffix), body)))

    def revoke(*, delay_s=0, is_store_only=False, last_step=None):
        def requests():
            return [
                s1.begin("DELETE", f"acl/token/{tokens['deleted']['AccessorID']}"),
                s1.begin("PUT", f"acl/token/{tokens['emptied']['AccessorID']}", {"Policies": []}),
            ]

        if last_step:
            return last_step(requests)
        assert [one.wait().status for one in requests()] == [200, 200]
        cluster.advance(delay_s)
        # An agent that is cut off from Raft still serves its catalog, with its own tokens.
        return records.write(AFTER, is_store_only=is_store_only)

    situation(cluster, revoke, send)
    cluster.heal()
    accepted = {how: [] for how in tokens}
    for how, method, url, request in pending:
        response = request.wait()
        if response.status == 200 if method == "PUT" else shows(response, AFTER):
            accepted[how].append(f"{method} {url}")
    leaks = accepted["deleted"] + accepted["emptied"]
    assert not leaks, ", ".join(sorted(set(leaks)))
    assert accepted["kept"] or situation in (long_cut, one_way_cut)


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_write_does_not_wait_for_an_index(cluster, method):
    """Its token could be revoked meanwhile."""
    (s1,) = cluster.start("s1", secure=True)
    entry = {"Kind": "service-defaults", "Name": "web"}
    s1.put("config", entry)
    path, body = ("config", entry) if method == "PUT" else ("config/service-defaults/web", None)
    index = s1.http("GET", "config/service-defaults").index
    request = s1.begin(method, f"{path}?index={index}", body)
    cluster.advance(1)
    assert request.is_done()
    assert request.wait().status == 200
