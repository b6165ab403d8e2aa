"""Count false failures and omissions among real agents that compete for the CPU.

Every agent has an instance of `web` that never changes, and one of `app`, which a rolling
deployment replaces on two hosts a second. Busy programs run beside them. The DNS of three agents is
polled ten times a second for missing instances of `web`. Needs root. Run it once for each release:

    python -m bench.membership.busy_cluster --bin PROGRAM
"""

import argparse
import os
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from itertools import count

from bench.lib.agents import Agent, Program, running, wait_for_each_other
from bench.lib.namespace import enter_namespace
from bench.membership.silent_hosts import NAME, settle

POLL_S = 0.1
POLLS_PER_REPLACEMENT = 5


def failure_count(agents: list[Agent]) -> int:
    return sum("member failed" in line for agent in agents for line in agent.suspicions())


def deploy_and_poll(agents: list[Agent], duration_s: float) -> Counter[str]:
    everything, totals = {agent.address for agent in agents}, Counter[str]()
    missing = {viewer: set[str]() for viewer in agents[:3]}
    end_at = time.monotonic() + duration_s
    for step in count():
        if time.monotonic() > end_at:
            break
        version, position = divmod(step, len(agents))
        agents[position].register("app", ID=f"app-{version + 1}")
        agents[position].http(f"/v1/agent/service/deregister/app-{version}", "PUT")
        totals["replacements"] += 1
        for _ in range(POLLS_PER_REPLACEMENT):
            for viewer, before in missing.items():
                listed = viewer.addresses(NAME)
                missing[viewer] = everything - listed if listed else before
                totals["lookups"] += 1
                totals["unanswered lookups"] += not listed
                totals["omissions"] += len(missing[viewer] - before)
            time.sleep(POLL_S)
    return totals


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--agents", type=int, default=100)
    parser.add_argument("--busy", type=int, default=2, help="number of busy programs")
    parser.add_argument("--seconds", type=float, default=300)
    options = parser.parse_args()
    enter_namespace()
    with running(options.agents, Program(options.bin)) as agents, ExitStack() as stack:
        wait_for_each_other(agents, limit_s=600)
        for agent in agents:
            agent.register("web")
            agent.register("app", ID="app-0")
        settle(agents, len(agents))
        at_startup = failure_count(agents)
        for _ in range(options.busy):
            busy = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(busy.kill)
        totals = deploy_and_poll(agents, options.seconds)
        totals["failures logged"] = failure_count(agents) - at_startup
        totals["failures logged during startup"] = at_startup
        print(", ".join(f"{number} {label}" for label, number in totals.items()))
        print(f"{len(agents)} agents, {options.seconds:.0f} s, load {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
