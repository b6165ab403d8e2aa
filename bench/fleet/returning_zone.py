"""Measure the catalog's repair when a third of the hosts returns after an hour, in virtual time.

    python -m bench.fleet.returning_zone --hosts 1000 --agents 12 72 --replacements 50 1

Both sides of the partition keep deploying. Every host has records, but only `--agents` of them run
a replica, because the cost grows with the product of the two. With over 65, they use the broadcast
tree. The output has the time until all replicas agree, and the bytes that an agent receives until
the traffic has ended. To measure another release, put its checkout first on the module search path:

    PYTHONPATH=../svcmesh-1.5.0:. python -P -m bench.fleet.returning_zone
"""

import argparse
import gc
from random import Random
from statistics import mean

from bench.lib.replicas import REPLACEMENTS_PER_HOUR, Host, Pool
from svcmesh import __version__
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page

PARTITION_S = 3600
GOSSIP_S = 3.0
"""Each agent learns of each returning member at a random time within this period."""
SETTLE_S = 5.0
"""Duplicates that arrive this long after the replicas agree still count as traffic."""
CONFIG = ReplicaConfig()
RETENTION_S = getattr(CONFIG, "foreign_tombstone_s", CONFIG.tombstone_s)
"""How long other agents' tombstones are kept. Release 1.5.0 has one retention for all."""


def append(log: Log, page: Page, *, now: float) -> None:
    for entry in page.entries:
        log.put(entry.received(now))
    log.base = page.base
    log.advance(page.after, page.through)


def deploy(pool: Pool, host: Host, side: set[str], replacements: int) -> None:
    """Replace instances during the partition. Only the replicas in `side` get the changes."""
    page, offset = host.take_page(), Random(host.name).random()
    own_store = pool.stores.get(host.name)
    log = (own_store and own_store.log(host.id)) or Log(page.origin)
    append(log, page, now=0)
    outdated = log.copy()
    for number in range(replacements):
        host.replace_oldest()
        append(log, host.take_page(), now=(number + offset) * PARTITION_S / replacements)
    current = log.copy()
    current.forget_deletes(before=PARTITION_S - RETENTION_S, keep_max=CONFIG.tombstones_max)
    for name, store in pool.stores.items():
        if store is own_store:
            store.adopt(log)
        else:
            store.adopt((current if name in side else outdated).copy())


def full_sync_bytes(pool: Pool, hosts: list[Host]) -> int:
    """Add an empty replica with one peer, and return the size of its sync."""
    pool.add("new", hosts)
    pool.meet(hosts[0].name, "new")
    pool.meet("new", hosts[0].name)
    pool.converge()
    return pool.received_bytes["new"]


def measure(host_count: int, agent_count: int, replacements: int) -> str:
    hosts = [Host(f"host-{number}") for number in range(host_count)]
    zone = {host.name for host in hosts[::3]}
    rest = {host.name for host in hosts} - zone
    pool, rng = Pool(CONFIG), Random(1)
    pool.clock.run_for(PARTITION_S)
    for host in hosts[:agent_count]:
        pool.add(host.name, hosts)
    for host in hosts:
        deploy(pool, host, zone if host.name in zone else rest, replacements)
    separated = []
    for name, replica in pool.replicas.items():
        for host in hosts:
            if (name in zone) == (host.name in zone):
                pool.meet(name, host.name)
            else:
                replica.member_failed(host.name, now=pool.clock.now)
                separated.append((name, host.name))
    pool.run(15)
    pool.received_bytes.clear()
    for pair in separated:
        pool.clock.post(rng.uniform(0, GOSSIP_S), pool.meet, *pair)
    took_s = pool.converge()
    pool.run(SETTLE_S)
    received_mb = [count / 1e6 for count in pool.received_bytes.values()]
    sync_mb = full_sync_bytes(pool, hosts) / 1e6
    return f"{took_s:8.1f} {mean(received_mb):10.2f} {max(received_mb):9.2f} {sync_mb:15.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--hosts", type=int, default=1000)
    parser.add_argument("--agents", type=int, nargs="+", default=[12])
    parser.add_argument("--replacements", type=int, nargs="+", default=[REPLACEMENTS_PER_HOUR, 1])
    options = parser.parse_args()
    gc.set_threshold(1_000_000)  # Collections of the large heap would dominate the run time.
    print(f"svcmesh {__version__}, {options.hosts} hosts")
    print("replacements  agents  seconds  mean (MB)  max (MB)  full sync (MB)")
    for replacements in options.replacements:
        for agent_count in options.agents:
            result = measure(options.hosts, agent_count, replacements)
            print(f"{replacements:12} {agent_count:7} {result}", flush=True)


if __name__ == "__main__":
    main()
