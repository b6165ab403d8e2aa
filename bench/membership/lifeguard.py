"""Run the Lifeguard experiment in the simulator (Dadgar et al., arXiv 1707.00788, section V).

For two minutes, C of 128 members are blocked from processing messages for periods of length D,
separated by intervals of length I. A failure reported for a member outside those C is a false
positive. Three failure detectors are compared: plain SWIM, Lifeguard, and the
svcmesh default.

With --crash, one of the C members crashes and its host refuses connections, and the time to detect
that is measured.

    python -m bench.membership.lifeguard                45 of the paper's points
    python -m bench.membership.lifeguard --grid full    the paper's 432 points; takes hours
    python -m bench.membership.lifeguard --crash
"""

import argparse
import json
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from gossip.config import GossipConfig, SerfConfig, SwimConfig, lan
from svcmesh.simulate.recorder import FailureKind
from svcmesh.simulate.results import latency
from svcmesh.simulate.runner import Run, run
from svcmesh.simulate.scenario import Action, Fault, Scenario

MEMBERS = 128
LASTS_S = 120.0
QUIET_S = 15.0
SERVICE_S = 50e-6
"""Processing time per message. A member that runs for 1 ms between blocks handles 20 messages."""

C_ALL = (1, 4, 8, 12, 16, 20, 24, 28, 32)
D_ALL_MS = (128, 512, 2048, 8192, 16384, 32768)
I_ALL_MS = (1, 4, 16, 64, 256, 1024, 4096, 16384)

GRIDS = {
    "full": (C_ALL, D_ALL_MS, I_ALL_MS),
    "part": ((4, 16, 32), (512, 2048, 8192, 16384, 32768), (1, 64, 1024)),
    "tiny": ((16,), (8192, 32768), (1, 64)),
}


def swim(alpha: int) -> SwimConfig:
    return replace(lan(), lifeguard=False, **_plain(), suspicion_mult=alpha)


def lifeguard(alpha: int) -> SwimConfig:
    return replace(lan(), **_plain(), suspicion_mult=alpha)


def svcmesh_default(alpha: int) -> SwimConfig:
    return replace(lan(), ring_pings=True, suspicion_mult=alpha)


def _plain() -> dict[str, bool]:
    """Return settings that disable svcmesh's extensions to the Lifeguard paper."""
    return {
        name: False
        for name in ("crash_evidence", "own_stalls", "fair_hearing")
        if name in SwimConfig.__slots__
    }


DETECTORS = {"SWIM": swim, "Lifeguard": lifeguard, "default": svcmesh_default}


@dataclass
class Totals:
    false_positives: int = 0
    false_at_healthy: int = 0
    packets: float = 0.0
    firsts: list[float] = field(default_factory=list)
    fulls: list[float] = field(default_factory=list)
    handled: int = 0
    cpu_s: float = 0.0

    def add(self, done: Run) -> None:
        record = done.record
        self.false_positives += record.counts[FailureKind.FALSE_POSITIVE]
        self.false_at_healthy += record.false_at_healthy
        self.packets += sum(s.packets_per_member_s * s.members for s in record.samples[1:])
        crashes = [outage for outage in record.outages if outage.cause == Action.CRASH]
        for outage in crashes or record.outages:
            if outage.first_at is not None:
                self.firsts.append(outage.first_at - outage.began_at)
            if outage.all_at is not None:
                self.fulls.append(outage.all_at - outage.began_at)
        self.handled += done.handled


def scenario(
    config: SwimConfig, c: int, d_ms: int, i_ms: int, *, mode: str, crash: bool
) -> Scenario:
    block = Fault(
        do=Action(mode),
        at_s=QUIET_S,
        for_s=d_ms / 1000,
        every_s=(d_ms + i_ms) / 1000,
        until_s=QUIET_S + LASTS_S,
        members=tuple(f"n{number}" for number in range(1, c + 1)),
    )
    dies = Fault(do=Action.CRASH, at_s=QUIET_S + 1.0, members=("n1",))
    return Scenario(
        name=f"C={c} D={d_ms} I={i_ms}",
        members=MEMBERS,
        duration_s=QUIET_S + LASTS_S,
        service_s=SERVICE_S,
        gossip=GossipConfig(swim=config, serf=replace(SerfConfig(), coordinates=False)),
        faults=(block, dies) if crash else (block,),
    )


def points(grid: str) -> Iterator[tuple[int, int, int]]:
    cs, ds, intervals = GRIDS[grid]
    for c in cs:
        for d_ms in ds:
            for i_ms in intervals:
                yield c, d_ms, i_ms


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--grid", choices=GRIDS, default="part")
    parser.add_argument("--seeds", type=int, default=1, help="runs of each point")
    parser.add_argument("--alpha", type=int, default=4, help="suspicion_mult of all three")
    parser.add_argument("--detector", choices=DETECTORS, action="append")
    parser.add_argument(
        "--mode",
        choices=("block", "pause"),
        default="block",
        help="block: messages queue but timers run, as in the paper; pause: nothing runs",
    )
    parser.add_argument("--crash", action="store_true")
    parser.add_argument("--each", action="store_true", help="print a line for every point")
    parser.add_argument("--json", metavar="FILE", help="write the totals to FILE")
    options = parser.parse_args()
    names = options.detector or list(DETECTORS)
    totals = {name: Totals() for name in names}
    for point in points(options.grid):
        line = []
        for name in names:
            before = totals[name].false_positives, totals[name].false_at_healthy
            began = time.process_time()
            for seed in range(1, options.seeds + 1):
                config = DETECTORS[name](options.alpha)
                totals[name].add(
                    run(scenario(config, *point, mode=options.mode, crash=options.crash), seed)
                )
            totals[name].cpu_s += time.process_time() - began
            line.append(
                f"{name} {totals[name].false_positives - before[0]} "
                f"{totals[name].false_at_healthy - before[1]}"
            )
        if options.each:
            c, d_ms, i_ms = point
            print(f"C={c} D={d_ms} I={i_ms}:", "; ".join(line), file=sys.stderr, flush=True)
    report(totals)
    if options.json:
        Path(options.json).write_text(json.dumps({n: t.__dict__ for n, t in totals.items()}))


def report(totals: dict[str, Totals]) -> None:
    first_name = next(iter(totals))
    base = totals[first_name]
    print(
        "| detector | false positives | at healthy members | datagrams | % of "
        f"{first_name} | first detection, s (median, 99 %, 99.9 %) | full dissemination, s |"
    )
    print("| --- | ---: | ---: | ---: | ---: | --- | --- |")
    for name, total in totals.items():
        first, full = latency(total.firsts), latency(total.fulls)
        print(
            f"| {name} | {total.false_positives} | {total.false_at_healthy} | {total.packets:.0f} "
            f"| {100 * total.packets / base.packets:.1f} "
            f"| {_three(first)} | {_three(full)} |"
        )
    cpu_s = sum(total.cpu_s for total in totals.values())
    handled = sum(total.handled for total in totals.values())
    print(f"\n{handled:,} events in {cpu_s:.0f} s of one core")


def _three(each: object) -> str:
    values = [getattr(each, name) for name in ("median", "p99", "p999")]
    return "none" if values[0] is None else ", ".join(f"{value:.2f}" for value in values)


if __name__ == "__main__":
    main()
