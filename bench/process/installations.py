"""Compare an idle agent's memory and the CPU time of `svcmesh members` between installations.

    python -m bench.process.installations --bin .venv/bin/svcmesh --bin /usr/local/bin/svcmesh

The commands run alternately, and the results are medians. Ratios to the first installation are in
parentheses.
"""

import argparse
import resource
import statistics
import subprocess
import time
from contextlib import ExitStack

from bench.lib.agents import Program, running


def command_cpu_s(*command: str) -> float:
    """Run a command, and return the CPU time of its process and that process's children."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    parser.add_argument("--runs", type=int, default=31)
    parser.add_argument("--idle", type=float, default=20, help="seconds before measuring memory")
    options = parser.parse_args()
    with ExitStack() as stack:
        agents = [
            stack.enter_context(running(1, Program(program, first=number)))[0]
            for number, program in enumerate(options.bin)
        ]
        time.sleep(options.idle)
        memory_mb = [agent.rss_mb() for agent in agents]
        address = f"-http-addr={agents[0].address}:8500"
        runs = [
            [command_cpu_s(program, "members", address) for program in options.bin]
            for _ in range(options.runs)
        ]
    cpu_ms = [1000 * statistics.median(times) for times in zip(*runs, strict=True)]
    for program, mb, ms in zip(options.bin, memory_mb, cpu_ms, strict=True):
        print(
            f"{program}: idle server {mb:.1f} MB ({mb / memory_mb[0]:.2f}), "
            f"members {ms:.1f} ms ({ms / cpu_ms[0]:.2f})"
        )


if __name__ == "__main__":
    main()
