"""Measure the startup cost of an agent (to its first HTTP response) and of CLI commands.

CPU time depends on the machine's load, so a Python process that imports three modules is measured
as a baseline.
"""

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

ADDRESS = "127.0.31.2"
COMMANDS = [
    ["version"], ["keygen"], ["members"], ["info"], ["catalog", "services"], ["catalog", "nodes"],
    ["members", "-help"],
]  # fmt: skip


def start_agent(program: str, directory: str) -> subprocess.Popen[bytes]:
    """Start an agent and wait for its first HTTP response."""
    agent = subprocess.Popen(
        [program, "agent", "-dev", "-bind", ADDRESS, "-client", ADDRESS],
        cwd=directory, stdout=subprocess.DEVNULL,
    )  # fmt: skip
    while agent.poll() is None:
        try:
            urllib.request.urlopen(f"http://{ADDRESS}:8500/v1/agent/self", timeout=1).read()
            return agent
        except OSError:
            time.sleep(0.01)
    raise SystemExit(f"the agent exited with status {agent.returncode}")


def cpu_s(pid: int) -> float:
    """Return the CPU time used by all threads of a process, in seconds."""
    tasks = Path(f"/proc/{pid}/task").iterdir()
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9


def bare_python_s() -> float:
    def spent() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    before = spent()
    subprocess.run([sys.executable, "-c", "import asyncio, json, ssl"], check=True)
    return spent() - before


def resident_mb(pid: int) -> float:
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * resource.getpagesize() / 2**20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=11)
    parser.add_argument("--idle", type=float, default=10, help="seconds before measuring memory")
    options = parser.parse_args()
    program = str(Path(sys.executable).with_name("svcmesh"))
    # Allow bytecode caching, as in a normal installation.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    with tempfile.TemporaryDirectory() as folder:
        spent, python = [], []
        for _ in range(options.runs):
            python.append(bare_python_s())
            agent = start_agent(program, folder)
            spent.append(cpu_s(agent.pid))
            agent.kill()
            agent.wait()
        agent = start_agent(program, folder)
        try:
            print("CPU time, median and minimum:")
            for what, took in (("agent until first response", spent), ("bare Python", python)):
                print(f"  {what:28} {statistics.median(took):.2f} s  {min(took):.2f} s")
            time.sleep(options.idle)
            print(f"agent after {options.idle:g} s: {resident_mb(agent.pid):.1f} MB resident")
            for command in COMMANDS:
                address = [f"-http-addr={ADDRESS}:8500"]
                extra = [] if command[0] in ("version", "keygen") else address
                took = []
                for _ in range(options.runs):
                    start = time.monotonic()
                    subprocess.run([program, *command, *extra], capture_output=True, check=True)
                    took.append(time.monotonic() - start)
                print(f"{' '.join(command):18} median {statistics.median(took):.3f} s"
                      f"  worst {max(took):.3f} s")  # fmt: skip
        finally:
            agent.kill()
            agent.wait()


if __name__ == "__main__":
    main()
