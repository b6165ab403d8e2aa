"""Measure the CPU usage and wakeups of an idle server and an idle client agent.

    python -m bench.process.idle --bin .venv/bin/svcmesh --bin /elsewhere/bin/svcmesh

Several executables run concurrently, so that the machine's load affects them equally.
"""

import argparse
import json
import time
from contextlib import ExitStack
from pathlib import Path

from bench.lib.agents import Agent, Program, running, wait_for_each_other

SETTLE_S = 20.0


def wakeups(agent: Agent) -> int:
    """Return the number of voluntary context switches of all the agent's threads."""
    tasks = Path(f"/proc/{agent.process.pid}/task")
    texts = [status.read_text() for status in tasks.glob("*/status")]
    return sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in texts)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--bin", action="append")
    parser.add_argument("--seconds", type=float, default=120.0)
    options = parser.parse_args()
    programs = options.bin or [Program.command]
    with ExitStack() as stack:
        pairs = [
            stack.enter_context(running(2, Program(command, first=2 * number)))
            for number, command in enumerate(programs)
        ]
        for pair in pairs:
            wait_for_each_other(pair)
        time.sleep(SETTLE_S)
        before = [[(agent.cpu_s(), wakeups(agent)) for agent in pair] for pair in pairs]
        time.sleep(options.seconds)
        found = {
            command: {
                role: {
                    "cpu_percent": round(100 * (agent.cpu_s() - cpu_s) / options.seconds, 2),
                    "wakeups_s": round((wakeups(agent) - woken) / options.seconds, 1),
                }
                for role, agent, (cpu_s, woken) in zip(("server", "client"), pair, was, strict=True)
            }
            for command, pair, was in zip(programs, pairs, before, strict=True)
        }
    print(json.dumps(found, indent=1))


if __name__ == "__main__":
    main()
