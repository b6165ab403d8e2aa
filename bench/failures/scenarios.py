"""The failures of the table. Each scenario gets a healthy cluster, and repairs what it breaks."""

import shlex
import signal
import subprocess
from collections.abc import Callable

from bench.failures.cluster import CLIENTS, SERVERS, Cluster
from bench.failures.lookups import Lookup, Outcome, observe
from bench.lib.agents import wait_for

WEB, DB = "web.service.consul", "db.service.consul"

Rows = dict[str, Outcome]


def agent_faults(cluster: Cluster) -> Rows:
    """Break one client at a time. Each fault has its own, because agents remember a slow peer."""
    failing, crashing, hanging, *viewers = clients = cluster.clients

    failing.http("/v1/agent/check/fail/service:web", "PUT")
    lookup = Lookup("A check fails", WEB, viewers, [crashing, hanging, *viewers])
    rows = observe(lookup, duration_s=3)
    failing.http("/v1/agent/check/pass/service:web", "PUT")
    lookup.wait_for_instances(clients)

    crashing.kill()
    lookup = Lookup("An agent crashes", WEB, viewers, [failing, hanging, *viewers])
    rows |= observe(lookup, duration_s=20)
    cluster.restart(crashing)
    lookup = Lookup("A crashed agent starts again, and is asked itself", WEB, [crashing], clients)
    rows |= observe(lookup, duration_s=15)
    cluster.settle()

    hanging.process.send_signal(signal.SIGSTOP)
    lookup = Lookup("An agent hangs", WEB, viewers, [failing, crashing, *viewers])
    rows |= observe(lookup, duration_s=20)
    hanging.process.send_signal(signal.SIGCONT)
    return rows


def silent_host(cluster: Cluster) -> Rows:
    host, *others = cluster.clients
    host.register("db")
    last = Lookup("A service's only host loses power", DB, others[:3], [])
    last.wait_for_instances([host])
    with cluster.cut_off([host]):
        return observe(
            Lookup("A host loses power", WEB, others[:3], others),
            last,
            Lookup("A host is cut off, and its own agent is asked", WEB, [host], [host]),
            duration_s=110,
        )


def lost_zone(cluster: Cluster) -> Rows:
    lost, others = cluster.clients[:2], cluster.clients[2:]
    address = others[0].http("/v1/status/leader").partition(":")[0]
    (leader,) = (server for server in cluster.servers if server.address == address)
    with cluster.cut_off([leader, *lost]):
        title = "A zone with the leader and a third of the hosts loses power"
        return observe(Lookup(title, WEB, others[:3], others), duration_s=60)


def partition(cluster: Cluster) -> Rows:
    rack, others = cluster.clients[:3], cluster.clients[3:]
    databases = [*rack[:2], others[0]]
    for host in databases:
        host.register("db")
    others[0].register("api")
    half = Lookup(
        "A rack with half of a service is cut off, asked outside the rack", WEB, others, others
    )
    most = Lookup(
        "A rack with two of three instances is cut off, asked outside the rack",
        DB,
        others,
        others[:1],
    )
    near = Lookup(
        "A rack with half of a service is cut off, asked inside the rack", WEB, rack, rack
    )
    far = Lookup(
        "A rack with none of a service is cut off, asked inside the rack",
        "api.service.consul",
        rack,
        [],
    )
    most.wait_for_instances(databases)
    far.wait_for_instances(others[:1])
    with cluster.cut_off(rack):
        rows = observe(half, most, near, far, duration_s=60)
    healed = Lookup(
        "A rack returns after being cut off for a minute", WEB, cluster.clients, cluster.clients
    )
    return rows | observe(healed, duration_s=40)


def lost_servers(cluster: Cluster) -> Rows:
    failing, *others = cluster.clients
    last, *majority = cluster.servers

    for server in majority:
        server.kill()
    failing.http("/v1/agent/check/fail/service:web", "PUT")
    title = "Two of three servers crash, and a check fails"
    rows = observe(Lookup(title, WEB, others[:3], others), duration_s=30)

    last.kill()
    rows |= observe(
        Lookup("All three servers have crashed", WEB, others[:3], others), duration_s=30
    )

    for server in cluster.servers:
        cluster.restart(server)
    wait_for(lambda agent: agent.http("/v1/kv/ready", "PUT", 1), cluster.servers[0])
    failing.http("/v1/agent/check/pass/service:web", "PUT")
    return rows


def add_datacenters(cluster: Cluster) -> None:
    """Add dc2 and dc3, which have `db`, and make dc1 fail over to them in that order."""
    local = cluster.servers[0]
    for name in "dc2", "dc3":
        (remote,) = cluster.add_datacenter(name, servers=1)
        remote.http(f"/v1/agent/join/{local.address}?wan=1", "PUT")
        remote.register("db")
    query = {
        "Name": "db",
        "Service": {"Service": "db", "Failover": {"Datacenters": ["dc2", "dc3"]}},
    }
    wait_for(lambda agent: agent.http("/v1/query", "POST", query), local)
    if has_routing_policies(cluster):
        failover = "-failover=db.service.dc2", "-failover=db.service.dc3"
        run(cluster, "routing", "set", f"-http-addr={local.address}:8500", *failover, "db")


def silent_datacenter(cluster: Cluster) -> Rows:
    dc2, dc3 = cluster.agents[SERVERS + CLIENTS :]
    viewers = cluster.clients[:3]
    lookups = [
        Lookup(
            "A datacenter goes silent, and a recently resolved name in it is looked up",
            "db.service.dc2.consul",
            viewers,
            [],
        ),
        Lookup(
            "A datacenter goes silent, and a prepared query can fail over",
            "db.query.consul",
            viewers,
            [dc3],
        ),
    ]
    if has_routing_policies(cluster):
        lookups.append(
            Lookup(
                "A datacenter goes silent, and a routing policy can fail over", DB, viewers, [dc3]
            )
        )
    for lookup in lookups:
        lookup.wait_for_instances([dc2])
    with cluster.cut_off([dc2]):
        return observe(*lookups, duration_s=90)


def has_routing_policies(cluster: Cluster) -> bool:
    return run(cluster, "version").startswith("svcmesh")


def run(cluster: Cluster, *arguments: str) -> str:
    return subprocess.check_output([*shlex.split(cluster.command), *arguments], text=True)


SCENARIOS: dict[str, Callable[[Cluster], Rows]] = {
    "agent": agent_faults,
    "host": silent_host,
    "zone": lost_zone,
    "partition": partition,
    "servers": lost_servers,
    "datacenter": silent_datacenter,
}
