"""Builds the schedules of a comparison, and runs them on a timetable that no agent affects."""

import itertools
from random import Random

from tests.simulation.comparison.costs import counting_costs
from tests.simulation.comparison.scoring import SINGLE_SERVICE, Scorer, web_service
from tests.simulation.model import schedules
from tests.simulation.model.events import EVENTS
from tests.simulation.model.reuse import ReuseSteps
from tests.simulation.model.runner import run_step, split_steps
from tests.simulation.model.state import State

STEP_S = {
    "wan": 0,
    **dict.fromkeys(("block", "cut", "cut_uplink", "cut_zones", "degrade_uplink", "firewall"), 0),
    **dict.fromkeys(("heal", "lose", "move", "swap", "rename", "clock", "disk", "damage"), 0),
    **dict.fromkeys(("kill", "power_off", "pause", "suspend", "resume", "wipe", "reload"), 0),
    **dict.fromkeys(("deploy", "write", "wait", "idle"), 0),
    **dict.fromkeys(("start", "start_servers", "duplicate", "force_leave"), 1),
    **dict.fromkeys(("stop", "leave", "restart", "lose_servers"), 5),
    **dict.fromkeys(("end_duplicate", "reuse_address"), 6),
}
"""The steps that a comparison can use, and their durations. `wait` and `idle` take their own."""
WAITS_S = (1, 3, 8, 20, 45)
OUTAGES_S, FLAPS_S = (2, 3, 5, 8, 15, 30), (2, 3, 5)
WARM_UP_S, RECOVERY_S = 15, 25
LOST_DATACENTERS_EVERY = 50
IDLE_S = 240


def random_schedule(seed):
    """Return a schedule with short outages, a firewall, a partition or other events."""
    rng = Random(seed)
    if seed % LOST_DATACENTERS_EVERY == 0:
        remote = "t1 u1 v1 w1"
        hosts = f"s1 s2 s3 c1 c2 c3 c4 {remote}".split()
        steps = ["wait 3", f"block all {remote}", "wait 8", f"idle {IDLE_S}", "heal"]
    elif seed % schedules.UNEVEN_EVERY == 0:
        hosts = schedules.random_large_cluster(rng)
        steps = [*schedules.random_uneven_partition(rng, hosts), "heal"]
    elif seed % 4 == 0:
        hosts = rng.choice(schedules.RACK_CLUSTERS).split()
        steps = _short_outages(rng, hosts)
    elif seed % 3 == 0:
        hosts = rng.choice(schedules.FIREWALL_CLUSTERS).split()
        steps = [schedules.random_firewall(rng), f"wait {rng.choice((1, 3, 8))}"]
        if rng.random() < 0.4:
            steps += schedules.random_server_outage(rng, hosts)
        else:
            steps += _random_events(rng, hosts)
    elif seed % 3 == 1:
        hosts = rng.choice(schedules.RACK_CLUSTERS).split()
        steps = [*schedules.random_partition(rng, hosts), "heal"]
    else:
        hosts = rng.choice(schedules.CLUSTERS).split()
        steps = _random_events(rng, hosts)
    schedule = [f"cluster {' '.join(hosts)} {rng.choice(('init', 'stay', '', ''))}".strip()]
    for step in [*steps, f"wait {RECOVERY_S}"]:
        if step.startswith("wait") and rng.random() < 0.3:
            schedule.append(f"deploy {rng.choice(hosts)}")
        schedule.append(step)
    return "; ".join(schedules.with_wan_delays(schedule, rng))


def _short_outages(rng, hosts):
    """Return the steps in which a rack's uplink fails once or flaps, in one or both directions."""
    rack = " ".join(rng.sample(hosts, rng.randint(1, 3)))
    block = f"block {rng.choice(('all', 'all', 'incoming', 'outgoing'))} {rack}"
    if rng.random() < 0.5:
        return [block, f"wait {rng.choice(OUTAGES_S)}", "heal"]
    wait = f"wait {rng.choice(FLAPS_S)}"
    return [block, wait, "heal", wait] * 3


def _random_events(rng, hosts):
    events = [event for event in EVENTS.values() if _has_fixed_duration(event)]
    steps, endings = [], []
    for event in rng.sample(events, rng.randint(1, 3)):
        node, other = rng.sample(hosts, 2)
        steps += [*schedules.expand(event.begin, node, other, hosts), f"wait {rng.choice(WAITS_S)}"]
        endings += schedules.expand(event.end, node, other, hosts)
    return steps + endings


def _has_fixed_duration(event):
    return all(name in STEP_S for name, *_ in split_steps(f"{event.begin}; {event.end}"))


def score_schedule(cluster, schedule):
    """Run a schedule, and return its seconds with each kind of wrong answer, and its costs.

    If a step exceeds its duration, the steps after it catch up with the timetable.
    """
    first, *lines = split_steps(schedule)
    durations_s = [
        int(words[0]) if name in ("wait", "idle") else STEP_S[name] for name, *words in lines
    ]
    steps = _ScoredSteps(State(cluster, []))
    run_step(steps, cluster, *first)
    cluster.advance(WARM_UP_S)
    scorer, due_at = Scorer(cluster, sum(durations_s)), cluster.now
    with counting_costs(cluster) as costs:
        for (name, *words), duration_s in zip(lines, durations_s, strict=True):
            run_step(steps, cluster, name, *words)
            due_at += duration_s
            if name == "idle":
                scorer.idle_until = due_at
            cluster.advance(max(0, due_at - cluster.now))
    return scorer.score | costs


class _ScoredSteps(ReuseSteps):
    """The model's steps without its clients, which wait for responses."""

    def __init__(self, state):
        super().__init__(state)
        self._web_ports = itertools.count(3000)

    def cluster(self, *words):
        """Start the hosts, and give the last one in dc1 the only instance of a second service."""
        super().cluster(*words)
        host = self._cluster.agents()[-1]
        host.settings["services"].append(SINGLE_SERVICE)
        host.reload()

    def deploy(self, node):
        """Replace the host's instance with one on another port."""
        if node.is_running:
            web_service(node)["port"] = next(self._web_ports)
            node.reload()

    def restart(self, node):
        self.stop(node)
        self.start(node)

    def _watch_starts(self, node):
        """Do nothing, because the scorer makes all lookups."""

    def write(self, *_):
        """Do nothing, because the model's records are not scored."""

    def wait(self, duration_s):
        """Do nothing, because `score_schedule` lets the time pass."""

    def idle(self, duration_s):
        """Like `wait`, but `score_schedule` also pauses the lookups."""
