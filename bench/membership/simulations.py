"""Run the large simulations and report their results, run time and memory.

Runs the given scenarios from `bench/simulations`, or all of them, one at a time in separate
processes. All together take more than an hour on one core, and `event-5000` needs 8 GB.
"""

import argparse
import json
import subprocess
import sys
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
RUN_SCENARIO = """
import json, resource, sys, time
sys.path.insert(0, sys.argv[2])
from svcmesh.simulate.results import summarize
from svcmesh.simulate.runner import run
from svcmesh.simulate.scenario_files import load
scenario = load(sys.argv[1])
began = time.process_time()
summary = summarize([run(scenario, seed) for seed in scenario.seeds])
print(json.dumps({
    "cpu_s": time.process_time() - began,
    "peak_mb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024,
    "handled": summary.handled,
    "converged_after_s": summary.converged_after_s,
    "event_median_s": summary.events.median,
    "event_most_s": summary.events.most,
    "change_at_last_agent_s": summary.catalog and summary.catalog.last_agent.most,
    "first_detection_s": summary.first_detection.median,
    "false_positives": summary.false_positives,
    "packets_per_member_s": summary.packets_per_member_s,
    "bytes_per_member_s": summary.bytes_per_member_s,
    "violations": summary.violations,
}))
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    names = sorted(path.stem for path in (HERE / "scenarios").glob("*.toml"))
    parser.add_argument("scenario", nargs="*", choices=[*names, []])
    failed = False
    for name in parser.parse_args().scenario or names:
        path = HERE / "scenarios" / f"{name}.toml"
        began = time.monotonic()
        done = subprocess.run(
            [sys.executable, "-c", RUN_SCENARIO, str(path), str(HERE.parents[1])],
            stdout=subprocess.PIPE,
            check=True,
        )
        result = json.loads(done.stdout)
        wall_s = time.monotonic() - began
        print(f"\n{name}: {wall_s:.0f} s ({result['cpu_s']:.0f} s of one core), "
              f"{result['peak_mb']:.0f} MB, {result['handled']:,} events")  # fmt: skip
        for key in list(result)[3:-1]:
            if result[key] is not None:
                print(f"  {key:22} {result[key]}")
        for violation in result["violations"]:
            failed = True
            print(f"  VIOLATED: {violation}")
        sys.stdout.flush()
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
