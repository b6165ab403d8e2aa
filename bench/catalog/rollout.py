"""Counts the requests that fail while every instance of a service is replaced.

    python -m bench.catalog.rollout [--requests 10000] [--without-drain] [SERVER ...]

It needs HAProxy and nginx. `tests/interop/rollout.py` describes the setup.
"""

import tempfile
from argparse import ArgumentParser
from collections import Counter
from pathlib import Path

from tests.interop.rollout import ROUTES, SERVERS, roll_out


def main() -> None:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("servers", nargs="*", default=SERVERS[:2], help=", ".join(SERVERS))
    parser.add_argument("--requests", type=int, default=10_000, help="minimum for each server")
    parser.add_argument("--rate", type=int, default=51, help="requests a second for each route")
    parser.add_argument("--without-drain", action="store_true")
    options = parser.parse_args()
    for server in options.servers:
        with tempfile.TemporaryDirectory() as folder:
            load = roll_out(
                server,
                Path(folder),
                rate=options.rate,
                requests_min=options.requests,
                drains=not options.without_drain,
            )
        for route in ROUTES:
            print(
                f"{server} through {route}: {len(load.failures[route])} of {load.sent[route]} "
                f"failed ({load.slow[route]} slow, {len(load.reached[route])} instances)"
            )
            for error, times in Counter(load.failures[route]).most_common(2):
                print(f"    {times} times {error}")


if __name__ == "__main__":
    main()
