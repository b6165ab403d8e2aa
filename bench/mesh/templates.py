"""Measure the CPU time that one catalog change costs `svcmesh template`.

    python -m bench.mesh.templates
    python -m bench.mesh.templates --program OLD/bin/svcmesh --program .venv/bin/svcmesh

The template has an HAProxy backend for each of 1,000 services with three instances. Each change
moves one instance to another port. All programs follow the same agent, and must write equal files.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path

from bench.lib.agents import Agent, Program, cpu_s, running

TEMPLATE = """\
{% for name in services() if name != "consul" %}
backend {{ name | safe_name }}
    balance roundrobin
{% for instance in routed(name) %}
    server {{ instance.label }} {{ instance.at }} weight {{ instance.weight }}
{% endfor %}
{% endfor %}
"""
INSTANCES = 3
IDLE_S = 1.0
"""A template has finished once it uses no CPU time for this long."""
TIMEOUT_S = 300.0


def wait_for(condition: Callable[[], bool]) -> None:
    ends_at = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > ends_at:
            raise SystemExit(f"no result after {TIMEOUT_S:g} s")
        time.sleep(0.1)


def register(agent: Agent, service: int, instance: int, port: int) -> None:
    address = f"10.{instance}.{service // 250}.{service % 250 + 1}"
    agent.register(f"svc{service}", ID=f"svc{service}-{instance}", Address=address, Port=port)


@contextmanager
def following(program: str, agent: Agent, output: Path) -> Iterator[int]:
    """Run `program template`, and yield its process ID."""
    source = output.with_suffix(".j2")
    source.write_text(TEMPLATE)
    flags = f"-http-addr={agent.address}:8500", f"-template={source}:{output}"
    with subprocess.Popen([program, "template", *flags], stderr=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def cpu_s_when_done(templates: dict[Path, int], text: str) -> list[float]:
    """Wait until all templates have written `text` and are idle, and return their CPU times."""
    wait_for(lambda: all(path.exists() and text in path.read_text() for path in templates))
    before: list[float] = []
    while (used_s := [*map(cpu_s, templates.values())]) != before:
        before = used_s
        time.sleep(IDLE_S)
    if len({path.read_text() for path in templates}) > 1:
        raise SystemExit("the programs wrote different files")
    return used_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", action="append", help="repeat it to compare releases")
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--changes", type=int, default=9)
    options = parser.parse_args()
    programs = options.program or [Program.command]
    with ExitStack() as stack:
        (agent,) = stack.enter_context(running(1, Program()))
        for service in range(options.services):
            for instance in range(INSTANCES):
                register(agent, service, instance, 80)
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        templates = {}
        for number, program in enumerate(programs):
            output = directory / f"{number}.cfg"
            templates[output] = stack.enter_context(following(program, agent, output))
        totals_s = [cpu_s_when_done(templates, "backend")]
        for port in range(9000, 9000 + options.changes):
            register(agent, 0, 0, port)
            totals_s.append(cpu_s_when_done(templates, f":{port} "))
    for program, used_s in zip(programs, zip(*totals_s, strict=True), strict=True):
        costs_s = [after - before for before, after in pairwise(used_s)]
        print(
            f"{program}: {statistics.median(costs_s):.2f} s of CPU time per change "
            f"({min(costs_s):.2f} to {max(costs_s):.2f})"
        )


if __name__ == "__main__":
    main()
