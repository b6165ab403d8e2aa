"""Parses and runs a schedule."""

import re

from tests.simulation.log import logger
from tests.simulation.model import records
from tests.simulation.model.reuse import ReuseSteps
from tests.simulation.model.state import State


def run_schedule(cluster, schedule):
    """Run a schedule up to the first step that violates an invariant. Return the violations."""
    lines = split_steps(schedule)
    state = State(cluster, [name for name in records.NAMES if any(name in one for one in lines)])
    steps = ReuseSteps(state)
    for line in lines:
        run_step(steps, cluster, *line)
        for traceback in cluster.log.tracebacks:
            state.report("no-traceback", traceback)
        if state.violations:
            break
    return state.violations


def split_steps(schedule):
    """Return the words of each step."""
    return [line.split() for line in schedule.split(";") if line.strip()]


def run_step(steps, cluster, name, *words):
    logger.info("step: %s %s", name, " ".join(words))
    getattr(steps, name)(*(_parse(cluster, word) for word in words))


def _parse(cluster, word):
    if re.fullmatch(r"-?[\d.]+", word):
        return float(word) if "." in word else int(word)
    # `c1/c2` is c1 if its agent is running, and otherwise c2.
    nodes = [node for name in word.split("/") for node in cluster.nodes if node.name == name]
    return max(nodes, key=lambda node: node.is_running, default=word)
