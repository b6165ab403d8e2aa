"""Count the lookups that fail while a client agent or one of three servers restarts.

    python -m bench.process.restarts --bin .venv/bin/svcmesh --bin consul

The catalog has 1,000 hosts (`bench/lib/large_catalog.py`). An application sends 100 DNS queries and
20 catalog reads a second to the agent, and waits five seconds for each, without retries. The gap is
the longest time between two correct DNS answers. `bench/lib/supervisor.py` stands in for systemd.
Requires root, for a network namespace.
"""

import argparse
import asyncio
import signal
import sys
import time
from collections import Counter
from itertools import pairwise

from bench.lib.agents import Agent, Program, wait_for
from bench.lib.large_catalog import SERVICES, has_synced, large_catalog
from bench.lib.namespace import enter_namespace
from tests.interop.application import Application

SETTLE_S = 3.0
"""How long the application keeps running after the agent has a complete catalog again."""


def measure_restart(agent: Agent) -> str:
    application = Application(agent.address, SERVICES[7], is_correct=bool)

    def restart() -> None:
        time.sleep(0.5)
        starts = agent.log.read_text().count("==> Starting")
        agent.process.send_signal(signal.SIGUSR1)
        wait_for(lambda _: agent.log.read_text().count("==> Starting") > starts, agent)
        wait_for(has_synced, agent)
        time.sleep(SETTLE_S)

    asyncio.run(application.run_during(restart))
    report = application.report
    gap_s = max(later - earlier for earlier, later in pairwise(application.answered_at))
    failed = Counter(protocol for protocol, _, _ in report.failures)
    return (
        f"gap {gap_s:.2f} s; failed {failed['dns']} of {report.sent['dns']} queries and "
        f"{failed['http']} of {report.sent['http']} reads; "
        f"slowest read {report.longest_wait_s['http']:.2f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    enter_namespace()
    for command in options.bin:
        supervised = f"{sys.executable} -m bench.lib.supervisor {command}"
        with large_catalog(Program(command)) as agents:
            for flag in ("-server", "-server", "-hcl=leave_on_terminate=false"):
                program = Program(supervised, extra_flags=(flag,))
                agents.append(Agent(len(agents), program, agents[0].log.parent))
                wait_for(has_synced, agents[-1])
            for role, agent in (("client", agents[3]), ("server", agents[2])):
                for _ in range(options.rounds):
                    print(f"{command}, {role}: {measure_restart(agent)}", flush=True)


if __name__ == "__main__":
    main()
