"""Scores the schedules on stdin with the agent in the directory that the argument names."""

import json
import os
import sys
import tempfile
import traceback
from pathlib import Path

from tests.simulation.isolation import enter_simulation, run_forked


def main():
    sys.path.insert(0, sys.argv[1])
    enter_simulation()
    for line in sys.stdin:
        with tempfile.TemporaryDirectory(prefix=f"comparison-{os.getpid()}-") as directory:
            try:
                result = run_forked(_score, Path(directory), *json.loads(line))
            except ChildProcessError as error:
                result = {"error": str(error)}
        print(json.dumps(result), flush=True)


def _score(directory, schedule, seed, prints_log):
    # These import the agent, which must see the simulated kernel.
    from tests.simulation.cluster import Cluster
    from tests.simulation.comparison.schedules import score_schedule

    cluster = Cluster(directory, seed)
    try:
        return score_schedule(cluster, schedule)
    except Exception:
        return {"error": traceback.format_exc(limit=-2)}
    finally:
        if prints_log:
            print(*cluster.log.lines, sep="\n", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
