"""Measure failure detection and recovery in the WAN pool when two datacenters are partitioned.

    python -m bench.wan.partition [--cut 120]    # takes about a minute more; requires root

During the partition, a service is registered in dc2. The script reports how soon after recovery it
appears in dc1's service summaries. Only remote servers may be declared failed, and within 30 s of
recovery every server must see all others as alive. Otherwise the exit status is 1.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from bench.lib.two_datacenters import Agent, DataCenter, TwoDataCenters, run, until

ALIVE, FAILED = 1, 4


def statuses(agent: Agent, datacenter: str) -> set[int]:
    """Return the WAN member statuses of `datacenter`'s servers, as seen by `agent`."""
    members = agent.http("/v1/agent/members?wan=1")
    return {one["Status"] for one in members if one["Tags"]["dc"] == datacenter}


def sees(local: DataCenter, remote: DataCenter, status: int) -> bool:
    """Return True if every server in `local` sees every server in `remote` with `status`."""
    return all(statuses(server, remote.name) == {status} for server in local.servers)


def failures(dc: DataCenter) -> int:
    """Count log lines in which an agent declares a member of its own datacenter failed."""
    return sum(
        f": {what} failed: {dc.name}-" in line
        for agent in dc.agents
        for line in agent.log.read_text().splitlines()
        for what in ("member", "server")
    )


def knows(agent: Agent, service: str) -> bool:
    return service in [one["Service"] for one in agent.http("/v1/catalog/services?global")]


def measure(dcs: TwoDataCenters, program: str, cut_s: float) -> dict[str, object]:
    local, remote = dcs.dcs
    assert sees(local, remote, ALIVE)
    assert sees(remote, local, ALIVE)
    began_at = time.monotonic()
    dcs.cut()
    failed_s: float | None = None
    register = f"{program} services register -name=made-meanwhile -port=1"
    register += f" -http-addr={remote.clients[0].address}:8500"
    run(f"ip netns exec {remote.namespace} {register}")
    # During the partition, only the local datacenter is reachable.
    while time.monotonic() - began_at < cut_s:
        if failed_s is None and sees(local, remote, FAILED):
            failed_s = round(time.monotonic() - began_at, 1)
        time.sleep(1.0)
    dcs.restore_link()
    restored_at = time.monotonic()
    propagated_s = until(
        lambda: all(knows(agent, "made-meanwhile") for agent in local.agents),
        120.0,
        "service in dc1",
    )
    until(
        lambda: sees(local, remote, ALIVE) and sees(remote, local, ALIVE),
        120.0,
        "all see all alive",
    )
    healed_s = time.monotonic() - restored_at
    failed_at_home = failures(local) + failures(remote)
    return {
        "cut_s": cut_s,
        "all_failed_after_s": failed_s,
        "failed_at_home": failed_at_home,
        "service_known_after_s": round(propagated_s, 1),
        "healed_s": round(healed_s, 1),
        "is_good": failed_at_home == 0 and healed_s <= 30,
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--bin", default=".venv/bin/svcmesh")
    parser.add_argument("--cut", type=float, default=120.0, help="seconds")
    parser.add_argument("--prefix", default="wancut", help="network namespace name prefix")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    folder = Path(options.inside or tempfile.mkdtemp(prefix="wan-cut-"))
    program = str(Path(options.bin).absolute())
    dcs = TwoDataCenters(program, folder, prefix=options.prefix, rtt_ms=60.0, tls=False)
    if not options.inside:
        with dcs.networks():
            again = [*sys.orig_argv, "--inside", str(folder)]
            code = subprocess.call(["ip", "netns", "exec", dcs.dcs[0].namespace, *again])
        sys.exit(code)
    try:
        dcs.start()
        result = measure(dcs, program, options.cut)
    finally:
        dcs.stop()
    print(json.dumps(result, indent=1))
    print(f"logs in {folder}")
    sys.exit(0 if result["is_good"] else 1)


if __name__ == "__main__":
    main()
