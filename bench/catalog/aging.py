"""Measure a replica's memory and a new agent's sync after hours of deployments, in virtual time.

    python -m bench.catalog.aging --hosts 100 --hours 1 6 30

Each host has 30 instances, and replaces 50 an hour. The memory is the growth of the resident size
since hour 0. It covers the replica, but not the view or the change history, whose sizes do not
depend on the cluster's age once the history is full.
"""

import argparse
import os
from collections.abc import Sequence
from multiprocessing import get_context
from pathlib import Path

from bench.lib.replicas import REPLACEMENTS_PER_HOUR, Host, Pool
from svcmesh.catalog.replica.config import ReplicaConfig

RETENTIONS = {
    "10 min": ReplicaConfig(),
    "24 h": ReplicaConfig(foreign_tombstone_s=ReplicaConfig().tombstone_s),
}
"""The default retention of other agents' tombstones, and that of release 1.5.0."""


def resident_mb() -> float:
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def publish(pool: Pool, host: Host) -> None:
    pool.stores["old"].apply(host.take_page(), now=pool.clock.now)
    pool.replicas["old"].handle_timer(now=pool.clock.now, wall_ms=0)


def print_row(pool: Pool, hosts: Sequence[Host], hours: int, growth_mb: float) -> None:
    pool.add("new", hosts)
    pool.meet("old", "new")
    pool.meet("new", "old")
    pool.converge()
    print(f"{hours:5} {growth_mb:19.1f} {pool.received_bytes['new'] / 1e6:10.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--hosts", type=int, default=100)
    parser.add_argument("--hours", type=int, nargs="+", default=[1, 6, 30])
    parser.add_argument("--retention", choices=RETENTIONS, default="10 min")
    options = parser.parse_args()
    hosts = [Host(f"host-{number}") for number in range(options.hosts)]
    pool = Pool(RETENTIONS[options.retention])
    pool.add("old", hosts)
    for host in hosts:
        publish(pool, host)
    first_mb = resident_mb()
    print("hours  memory growth (MB)  sync (MB)", flush=True)
    for hours in 0, *options.hours:
        while pool.clock.now < hours * 3600:
            pool.clock.run_for(3600 / REPLACEMENTS_PER_HOUR)
            for host in hosts:
                host.replace_oldest()
                publish(pool, host)
        # The new replica must not count toward the memory of this process.
        row = pool, hosts, hours, resident_mb() - first_mb
        child = get_context("fork").Process(target=print_row, args=row)
        child.start()
        child.join()


if __name__ == "__main__":
    main()
