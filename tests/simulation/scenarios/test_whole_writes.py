"""Each write with several steps is whole or absent after a disconnect (`lib/loop/write_steps.py`).

Each function in `WRITES` prepares a cluster and sends one write. The enrollment of a datacenter
needs a client for RPC, so it is tested in `tests/svcmesh/agent/enrollment/test_endpoint.py`.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.simulation.eureka import EurekaRequest
from tests.simulation.kernel.network import SYNC_S
from tests.simulation.scenarios.abandoned_writes import (
    NEW,
    OLD,
    SLOW_SYNC_S,
    advance_until,
    applied_index,
)
from tests.simulation.scenarios.acl_tokens import log_in
from tests.simulation.scenarios.eureka import EUREKA, statuses

NODE = {"Node": "db", "Address": "10.9.9.9"}
TTL = {"TTL": "1h"}
PASSING = {"service:web": "passing"}
WRITES = {}


class Write(NamedTuple):
    disconnect: Callable
    effects: Callable
    """Returns for each of the write's effects whether it is present."""
    saved_on: object = None
    """An agent that is restarted to check that its disk agrees with its memory."""


def row(prepare):
    WRITES[prepare.__name__] = prepare
    return prepare


def send(node, path, body=None, method="PUT"):
    """Slow down an agent's disk, and send it a request. Return the function that disconnects."""
    node.sync_s = SLOW_SYNC_S
    return node.begin(method, path, body).cancel


def exists(node, path):
    response = node.http("GET", path)
    assert response.status in (200, 404), response
    return response.status == 200 and bool(response.json)


def checks(node):
    return {check_id: check["Status"] for check_id, check in node.get("agent/checks").items()}


def local_write(path, body, expected, *, first=None):
    """Return a row that leaves the `expected` checks on an agent that has a passing `web`."""

    def prepare(cluster, _):
        [s1] = cluster.start("s1")
        s1.register("web", 80, Check=TTL)
        s1.put("agent/check/pass/service:web")
        if first:
            s1.put(first)

        def effects():
            published = {one["CheckID"]: one["Status"] for one in s1.get("health/node/s1")}
            return checks(s1) == expected, published == expected | {"serfHealth": "passing"}

        # The write has to wait for this one's lock, unless it withdraws traffic.
        send(s1, "agent/service/register", {"Name": "web", "Port": 81})
        cluster.advance(0.002)
        return Write(send(s1, path, body), effects, s1)

    return prepare


def maintenance_end(path):
    return local_write(f"{path}enable=false", None, PASSING, first=f"{path}enable=true")


def external_write(method, path, body, *effects):
    """Return a row after which each path in `effects` has a result."""

    def prepare(cluster, _):
        [s1] = cluster.start("s1")
        return Write(send(s1, path, body, method), lambda: [exists(s1, one) for one in effects], s1)

    return prepare


def key_installation(name):
    def prepare(cluster, _):
        s1, _, _ = cluster.start("s1 c1 t1", encrypt=OLD)
        cluster.set_wan_round_trip(0.3)
        request = cluster[name].begin("POST", "operator/keyring", {"Key": NEW})
        return Write(
            request.cancel, lambda: [NEW in one["Keys"] for one in s1.get("operator/keyring")]
        )

    return prepare


def eureka_write(method, path, status):
    """Return a row that gives an instance `status`, or removes it for None."""
    instance = {"instanceId": "a", "hostName": "a", "ipAddr": "192.0.2.1", "app": "SHOP"}
    instance |= {"port": {"$": 80}, "dataCenterInfo": {"name": "MyOwn"}}

    def prepare(cluster, _):
        [s1] = cluster.start("s1", **EUREKA)
        if method != "POST":
            assert EurekaRequest(s1, "POST", "SHOP", {"instance": instance}).wait().status == 204

        def effects():
            is_in_dns = bool(s1.dns("shop.service").values)
            return statuses(s1).get("192.0.2.1") == status, is_in_dns == (status == "UP")

        s1.sync_s = SLOW_SYNC_S
        body = {"instance": instance} if method == "POST" else None
        return Write(EurekaRequest(s1, method, path, body).cancel, effects, s1)

    return prepare


WRITES |= {
    "registration": local_write(
        "agent/service/register?replace-existing-checks",
        {"Name": "web", "Check": TTL | {"CheckID": "new"}},
        {"new": "critical"},
    ),
    "deregistration": local_write("agent/service/deregister/web", None, {}),
    "check_registration": local_write(
        "agent/check/register", TTL | {"Name": "c", "ServiceID": "web"}, PASSING | {"c": "critical"}
    ),
    "check_deregistration": local_write("agent/check/deregister/service:web", None, {}),
    "ttl_update": local_write("agent/check/warn/service:web", None, {"service:web": "warning"}),
    "service_maintenance": maintenance_end("agent/service/maintenance/web?"),
    "node_maintenance": maintenance_end("agent/maintenance?"),
    "maintenance_by_node_name": maintenance_end("node/maintenance/s1?service=web&"),
    "external_registration": external_write(
        "PUT",
        "catalog/register",
        NODE | {"Service": {"Service": "pg"}},
        "catalog/node/db",
        "catalog/service/pg",
    ),
    "transaction": external_write(
        "PUT",
        "txn",
        [{"KV": {"Verb": "set", "Key": "a"}}, {"Node": {"Verb": "set", "Node": NODE}}],
        "kv/a",
        "catalog/node/db",
    ),
    "key_on_a_server": key_installation("s1"),
    "key_on_a_client": key_installation("c1"),
    "eureka_registration": eureka_write("POST", "SHOP", "UP"),
    "eureka_override": eureka_write("PUT", "SHOP/a/status?value=OUT_OF_SERVICE", "OUT_OF_SERVICE"),
    "eureka_cancellation": eureka_write("DELETE", "SHOP/a", None),
}


@row
def maintenance_from_another_agent(cluster, _):
    s1, c1 = cluster.start("s1 c1")
    s1.put("agent/maintenance?enable=true")
    s1.sync_s = SLOW_SYNC_S
    c1.begin("PUT", "node/maintenance/s1?enable=false")
    return Write(c1.kill, lambda: [not checks(s1)], s1)


@row
def catalog_import(cluster, monkeypatch):
    [s1], [source] = cluster.start("s1"), cluster.start_unrelated("s2")
    names = [f"n{number}" for number in range(640)]
    for start in range(0, len(names), 64):
        nodes = [NODE | {"Node": name} for name in names[start : start + 64]]
        source.put("txn", [{"Node": {"Verb": "set", "Node": node}} for node in nodes])
    journal = (source.data_dir / "external.journal").read_bytes()

    def effects():
        imported = {node["Node"] for node in s1.get("catalog/nodes")}
        return [name in imported for name in names]

    monkeypatch.setattr("svcmesh.store.forwarding.external_records.run_sliced", run_slowly)
    return Write(send(s1, "catalog/import", journal), effects, s1)


async def run_slowly(steps):
    """Replace `run_sliced`, because computation takes no simulated time."""
    for _ in steps:
        await asyncio.sleep(0.1)


@row
def reload(cluster, monkeypatch):
    [s1] = cluster.start("s1", services=[{"name": "a"}, {"name": "b"}])
    for name in "ab":
        s1.put(f"agent/service/deregister/{name}")
    monkeypatch.setattr("svcmesh.services.local.run_sliced", run_slowly)
    return Write(
        send(s1, "agent/reload"), lambda: [exists(s1, f"agent/service/{one}") for one in "ab"]
    )


@row
def join(cluster, _):
    [s1], [t1] = cluster.start("s1"), cluster.start_unrelated("t1")
    cluster.set_wan_round_trip(0.3)
    request = s1.begin("PUT", f"agent/join/{t1.ip}?wan=1")
    return Write(request.cancel, lambda: [len(one.members(wan=True)) == 2 for one in (s1, t1)])


@row
def leave(cluster, _):
    s1, s2, _ = cluster.start("s1 s2 s3")
    return Write(
        send(s1, "agent/leave"),
        lambda: [s1.is_stopped, "s1" not in s2.voters(), "s1" not in s2.members()],
    )


@row
def recovery(cluster, _):
    s1, s2 = cluster.start("s1 s2")
    s2.kill()
    cluster.advance(40)
    return Write(send(s1, "operator/raft/recover"), lambda: [bool(s1.get("status/leader"))], s1)


@row
def commit_of_a_restore(cluster, _):
    [s1] = cluster.start("s1")
    snapshot = s1.http("GET", "snapshot").body
    # A first restore shows which of its log entries is the commit.
    first = int(applied_index(s1))
    s1.put("snapshot", snapshot)
    upload_count = int(applied_index(s1)) - first - 1
    s1.put("kv/a", 1)
    s1.put("catalog/register", NODE)
    uploaded = int(applied_index(s1)) + upload_count
    disconnect = send(s1, "snapshot", snapshot)
    advance_until(cluster, lambda: int(applied_index(s1)) >= uploaded)
    return Write(
        disconnect, lambda: [not exists(s1, one) for one in ("kv/a", "catalog/node/db")], s1
    )


@row
def snapshot_from_the_leader(cluster, monkeypatch):
    for name, value in ("SNAPSHOT_ENTRIES", 20), ("SNAPSHOT_LOG_BYTES", 0), ("TRAILING_ENTRIES", 1):
        monkeypatch.setattr(f"svcmesh.store.log.snapshots.{name}", value)
    s1, s2, s3 = cluster.start("s1 s2 s3")
    s3.kill()
    for number in range(30):
        s1.put("kv/a", number)
    cluster.advance(2)
    s3.sync_s = SLOW_SYNC_S
    s3.start(wait=False)
    advance_until(cluster, (s3.data_dir / "raft/snapshot.tmp").exists)
    s2.kill()

    def effects():
        return (s3.data_dir / "raft/snapshot").exists(), int(applied_index(s3)) >= 20

    return Write(s1.kill, effects)


@row
def agent_token(cluster, _):
    acl = {"enabled": True, "enable_token_persistence": True}
    [s1] = cluster.start("s1", acl=acl)
    body = {"Token": s1.put("acl/bootstrap")["SecretID"]}
    return Write(
        send(s1, "agent/token/default", body),
        lambda: [s1.http("GET", "acl/tokens").status == 200],
        s1,
    )


@row
def second_acl_bootstrap(cluster, _):
    [s1] = cluster.start("s1", acl={"enabled": True})
    first = s1.put("acl/bootstrap")
    (reset_file := s1.data_dir / "acl-bootstrap-reset").write_text(str(first["CreateIndex"]))
    s1.token = first["SecretID"]
    tokens = s1.get("acl/tokens")
    return Write(
        send(s1, "acl/bootstrap"), lambda: [s1.get("acl/tokens") != tokens, not reset_file.exists()]
    )


@row
def deletion_of_an_auth_method_with_a_namesake_in_the_primary(cluster, _):
    s1, t1 = cluster.start("s1 t1", secure=True)
    log_in(s1, "global")
    secret = log_in(t1, "local")["SecretID"]
    cluster.advance(5)

    def effects():
        is_logged_out = t1.http("GET", "acl/token/self", token=secret).status == 403
        return is_logged_out, not exists(t1, "acl/auth-methods")

    return Write(send(t1, "acl/auth-method/people", method="DELETE"), effects)


FIRST_STEP_S = SLOW_SYNC_S / 4
"""After this delay, each write has begun, and is waiting for a disk or a peer."""


@pytest.mark.parametrize("name", WRITES)
@pytest.mark.parametrize("delay_s", [FIRST_STEP_S, pytest.param(0.0005, marks=pytest.mark.slow)])
def test_write_is_whole_or_absent_after_a_disconnect(cluster, monkeypatch, name, delay_s):
    write = WRITES[name](cluster, monkeypatch)
    cluster.advance(delay_s)
    write.disconnect()
    cluster.advance(10)
    effects = set(write.effects())
    assert effects == {True} or (effects == {False} and delay_s < FIRST_STEP_S)
    if write.saved_on:
        write.saved_on.sync_s = SYNC_S
        write.saved_on.restart()
        cluster.advance(5)
        assert set(write.effects()) == effects
