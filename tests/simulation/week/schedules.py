"""Builds and runs schedules of planned events."""

from random import Random

from tests.simulation.log import logger
from tests.simulation.week import aftermath, deployments, operations
from tests.simulation.week.monitoring import Monitoring
from tests.simulation.week.site import Site
from tests.simulation.week.traffic import Traffic

EVENTS = {event.__name__: event for event in (*deployments.EVENTS, *operations.EVENTS)}
CLUSTERS = ("s1 c1 c2", "s1 c1 c2", "s1 s2 s3 c1 c2")
"""Three servers cost three times as much CPU time."""
SETTINGS = ("default", "init")
WAITS_S = (0.1, 1, 1, 3, 8, 20, 80)
"""The longest outlasts the minute that an outage needs to raise an alert."""
EVENTS_PER_SEED = 5
UNAVAILABLE = {"default": {"rotate_key", "rotate_tokens"}, "init": {"enable_acls"}}
"""The events that would do nothing with each kind of settings."""


def random_schedule(seed, settings):
    """Return a schedule in which a few kinds of event overlap."""
    rng = Random(f"{seed} {settings}")
    names = [name for name in EVENTS if name not in UNAVAILABLE[settings]]
    chosen = rng.sample(names, EVENTS_PER_SEED)
    events = rng.sample(chosen + rng.choices(chosen, k=3), EVENTS_PER_SEED + 3)
    if "enable_acls" in events:
        events.append("rotate_tokens")
    steps = [f"{event}; wait {rng.choice(WAITS_S)}" for event in events]
    return "; ".join([f"week {settings} {rng.choice(CLUSTERS)}", *steps])


def run_schedule(cluster, schedule, *, promtool):
    """Run a schedule, and return the violations by invariant.

    The first step names the settings and the hosts. The name of an event starts it, or continues it
    if it has paused. Events that are unfinished after the last step are completed. If `promtool` is
    None, outages are still violations, but the alerting rules are not applied.
    """
    (_, settings, *hosts), *steps = (step.split() for step in schedule.split(";"))
    site = Site(cluster)
    site.admit(*cluster.start(" ".join(hosts), secure=settings == "init"))
    if cluster.security:
        operations.create_application_token(site)
    site.deploy("web", site.clients())
    Traffic(site)
    monitoring = Monitoring(site)
    cluster.advance(10)
    idle_rate = aftermath.measure_traffic(site)

    unfinished = {}
    for name, *arguments in steps:
        if name == "wait":
            cluster.advance(float(arguments[0]))
        elif not site.violations:
            _continue(site, name, unfinished)
    while unfinished and not site.violations:
        _continue(site, next(iter(unfinished)), unfinished)
        site.pause(1, 5)

    if not site.violations:
        aftermath.check_doctor(site)
        aftermath.check_traffic(site, idle_rate)
        aftermath.check_history(site)
    aftermath.check_log(site)
    if promtool:
        monitoring.check_alerts(promtool)
    return site.violations


def _continue(site, name, unfinished):
    """Run an event up to its next pause, and keep it in `unfinished` if it has one."""
    logger.info("step: %s", name)
    event = unfinished.pop(name, None) or EVENTS[name](site)
    for _ in event or ():
        unfinished[name] = event
        break
    site.check_downtime()
