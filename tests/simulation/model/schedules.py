"""Builds schedules from the tables of records and events, and shrinks those that fail."""

import itertools
from random import Random

from tests.faults.firewall_shapes import SHAPES
from tests.simulation.cluster import WAN_ROUND_TRIPS_S
from tests.simulation.model.events import EVENTS, ROLES
from tests.simulation.model.probes import DETECTION_S
from tests.simulation.model.records import KINDS

CLUSTERS = (
    "s1 c1 c2",
    "s1 c1 c2 c3",
    "s1 s2 s3 c1",
    "s1 s2 s3 c1 c2",
    "s1 c1 c2 t1",
    "s1 c1 t1 d1",
    "s1 s2 s3 c1 t1 d1",
)
FIREWALL_CLUSTERS = ("s1 c1 c2 c3 c4", "s1 s2 s3 c1 c2 c3 c4", "s1 s2 s3 c1 c2 c3 t1")
FIREWALL_EVERY = 3
"""The seeds that are multiples of this have changing firewalls between their clients."""
RACK_CLUSTERS = (
    "s1 c1 c2 c3 c4 c5 c6",
    "s1 c1 c2 c3 c4 c5 c6 c7 c8",
    "s1 s2 s3 c1 c2 c3 c4 c5 c6",
)
RACK_EVERY = 6
"""One in this many seeds has two racks of clients, and one round that begins with a partition."""
UNEVEN_EVERY = 11
"""One in this many seeds has a larger cluster, from which a few clients are cut off."""
UNEVEN_HOST_COUNT = 16
SMALL_SIDE_EVERY = 2 * UNEVEN_EVERY
"""One in this many seeds also changes a service and restarts an agent among those clients."""
SMALL_SIDE_HOST_COUNT = 28
"""With fewer hosts, those beyond the cut are declared failed before a change can be late."""
RESTARTS_EVERY = 12
"""One in this many seeds has many clients, and begins by restarting several of them together."""
OLD_STATE_EVERY = 2
"""One in this many seeds ends with a missed revocation and a recovery, if its cluster allows."""
WAITS_S = (0.01, 0.3, 1, 3, 8, 20, 45)
ROUNDS = 3
INIT_SHARE = 0.25
"""The share of random schedules that use the settings of `svcmesh init`."""
TREE_SHARE = 0.5
"""The share of the schedules on `RACK_CLUSTERS` that use the broadcast tree."""


def matrix_schedule(event, role, *, is_secure):
    """Return a schedule that crosses an event with writing and deleting every kind of record.

    The records `a` are old. `b` is written and `c` is deleted just before the event. `d` is written
    and `e` is deleted while it lasts, by the affected agent or, if that is stopped, by another.
    """
    node, other, hosts = ROLES[role]
    template = f"""
        cluster {hosts} {"init" if is_secure else ""};
        write all NODE a 1; write all NODE c 2; write all NODE e 3; write all OTHER a 4;
        settle; save NODE; take_image NODE;
        write all NODE b 5; delete all NODE c;
        {event.begin}; wait 0.3;
        write all NODE/OTHER d 6; delete all NODE/OTHER e;
        wait {event.lasts_s}; {event.end}; check
    """
    steps = expand(template, node, other, hosts.split())
    return "; ".join(with_wan_delays(steps, Random(template)))


def random_schedule(seed):
    """Return a schedule with rounds of overlapping events, each followed by a `check`.

    A seed uses only a few kinds of event and record, so that they meet often (Groce and others,
    "Swarm Testing", 2012).
    """
    rng, numbers = Random(seed), itertools.count(1)
    is_uneven = seed % UNEVEN_EVERY == 0
    has_small_side = seed % SMALL_SIDE_EVERY == 0
    has_firewalls = seed % FIREWALL_EVERY == 0 and not is_uneven
    has_racks = seed % RACK_EVERY == 1 and not is_uneven
    has_restarts = seed % RESTARTS_EVERY == 2 and not is_uneven
    is_large = has_racks or has_restarts
    clusters = FIREWALL_CLUSTERS if has_firewalls else RACK_CLUSTERS if is_large else CLUSTERS
    host_count = SMALL_SIDE_HOST_COUNT if has_small_side else UNEVEN_HOST_COUNT
    hosts = random_large_cluster(rng, host_count) if is_uneven else rng.choice(clusters).split()
    settings = "init" if rng.random() < INIT_SHARE else rng.choice(("stay", ""))
    has_acls = settings == "init"
    if has_small_side or (is_large and rng.random() < TREE_SHARE):
        settings = f"tree {settings}"
    events = rng.sample(list(EVENTS.values()), rng.randint(2, 5))
    kinds = rng.sample(list(KINDS), 4)

    def change(host):
        record = f"{rng.choice(kinds)} {host} {rng.choice('ab')}"
        return f"write {record} {next(numbers)}" if rng.random() < 0.6 else f"delete {record}"

    def firewall_steps(change_share):
        if not has_firewalls:
            return
        if rng.random() < change_share:
            yield "firewall open" if rng.random() < 0.2 else random_firewall(rng)
            yield wait()
        client = rng.choice([host for host in hosts if host[0] == "c"])
        yield f"promise {client} {rng.choice(('', '', 'leave', 'kill', 'power_off'))}".strip()

    def wait():
        return f"wait {rng.choice(WAITS_S)}"

    steps = [f"cluster {' '.join(hosts)} {settings}".strip()]
    steps += [f"write all {host} a {next(numbers)}" for host in rng.sample(hosts, 2)]
    # This service has only one instance, and has been deployed before.
    service = f"service {hosts[seed % len(hosts)]} b"
    steps += [f"write {service} 800", f"delete {service}", f"write {service} 801"]
    steps += ["settle", "ask", "save s1", "take_image c1", "take_image s1"]
    # These openings replace rounds, so that all seeds cost about the same.
    rounds = ROUNDS
    if is_uneven:
        partition = random_small_side if has_small_side else random_uneven_partition
        steps += ["wait 12", *partition(rng, hosts), "wait 8"]
        steps += [*(change(rng.choice(hosts)) for _ in range(4)), "check", "ask"]
        rounds = 0
    elif has_racks:
        steps += ["wait 12", *random_partition(rng, hosts)]
        rounds = 1
    elif has_restarts:
        steps += [*random_restarts(rng, hosts), "check", "ask"]
        rounds = 1
    elif has_firewalls and rng.random() < 0.3:
        steps += [random_firewall(rng), *random_server_outage(rng, hosts), "check", "ask"]
        rounds = 1
    for _ in range(rounds):
        if has_acls:
            steps += ["issue_token", *rng.choice(([], ["compact s1"]))]
        steps += firewall_steps(0.9)
        endings, favored = [], hosts + [rng.choice(hosts)] * 2
        for event in rng.choices(events, k=rng.choice((1, 1, 2, 3, 5))):
            node = rng.choice(favored)
            other = rng.choice([host for host in hosts if host != node])
            steps += [*expand(event.begin, node, other, hosts), wait()]
            steps += [change(rng.choice(favored)) for _ in range(rng.randint(0, 4))]
            steps += ["revoke_token"] if has_acls else []
            steps += firewall_steps(0.2)
            endings.append(expand(event.end, node, other, hosts))
            if rng.random() < 0.5:
                steps += [*endings.pop(rng.randrange(len(endings))), wait()]
        checks = ["check running", "watch", "check"] if rng.random() < 0.3 else ["watch", "check"]
        steps += [*checks, "ask", "watch"]
    last_check = max(index for index, step in enumerate(steps) if step == "check")
    steps.insert(last_check + 1, "restart_after_abandoned_writes")
    if seed % OLD_STATE_EVERY == 0 and not is_uneven:
        steps += old_state_steps(Random(seed), hosts, has_acls=has_acls)
    elif not has_acls:
        steps.append("rebuild t1" if "d1" in hosts else f"scale_out {seed % 9}")
    return "; ".join(with_wan_delays(steps, rng))


def old_state_steps(rng, hosts, *, has_acls):
    """Return steps in which an agent misses a revocation, and a server is recovered."""
    steps, servers = [], [host for host in hosts if host[0] == "s"]
    if has_acls:
        steps += [
            f"miss_revocation {rng.choice([one for one in hosts if one[0] in 'sc'])}",
            "check",
        ]
    elif all(one[0] == "c" for one in hosts[1:]):
        steps += ["recover s1", "check"]
    if len(servers) == 3:
        recovered_and_restarted = " ".join(rng.choices(servers, k=2))
        recoveries = (
            f"recover_and_return {recovered_and_restarted}",
            f"recover_by_mistake {recovered_and_restarted} {rng.choice(('', 'c1'))}".strip(),
        )
        steps += [rng.choice(recoveries), "check"]
    return steps


def with_wan_delays(steps, rng):
    """Yield `steps`. With two datacenters, choose the WAN's delay at first and for each round."""
    is_federated = "t1" in steps[0].split()
    for step in steps:
        yield step
        if is_federated and step in (steps[0], "ask"):
            yield f"wan {rng.choice(WAN_ROUND_TRIPS_S)}"


def random_firewall(rng):
    """Return a step that sets a firewall. Tracking connections matters only for one-way rules."""
    action = rng.choice(("drop", "reject"))
    if rng.random() < 0.4:
        return f"firewall {rng.choice(('one-way', 'outbound-only'))} {action} stateful"
    return f"firewall {rng.choice(SHAPES)} {action}"


def random_partition(rng, hosts):
    """Return steps that cut off a rack or separate two zones, after which a client dies."""
    clients = [host for host in hosts if host[0] == "c"]
    rack = sorted(rng.sample(clients, len(clients) // 2))
    if rng.random() < 0.25:
        steps = [f"cut_zones {rng.choice(('0 1', '0 2', '1 2'))}", "wait 3", "wait 8", "wait 8"]
    else:
        loss = rng.choice(("clients", "clients", "clients", "servers", 30, 50, 70))
        steps = [
            f"degrade_uplink {loss} {' '.join(rack)}",
            f"wait {rng.choice((1, 3, 8, 19, 19, 55))}",
            f"cut_uplink {' '.join(rack)}",
            f"wait {rng.choice((3, 30, 30, 30))}",
        ]
    return [*steps, *_random_death(rng, rack)]


def random_large_cluster(rng, host_count=UNEVEN_HOST_COUNT):
    """Return enough hosts that three of them cannot detect the loss of the others by probing."""
    servers = rng.choice((["s1"], ["s1", "s2", "s3"]))
    return servers + [f"c{number + 1}" for number in range(host_count - len(servers))]


def random_uneven_partition(rng, hosts):
    """Return steps that cut off one to three clients, in one or both directions."""
    clients = [host for host in hosts if host[0] == "c"]
    side = " ".join(sorted(rng.sample(clients, rng.randint(1, 3))))
    cut = rng.choice(("cut_uplink", "cut_uplink", "block incoming", "block outgoing"))
    return [f"{cut} {side}", f"wait {rng.choice((8, 15, 30, 30))}"]


def random_small_side(rng, hosts):
    """Return steps that cut off a few clients, change a service there, and restart one of them."""
    side = rng.sample([host for host in hosts if host[0] == "c"], rng.choice((2, 2, 3)))
    steps = [f"cut_uplink {' '.join(sorted(side))}"]
    steps += [f"change_on_small_side {client}" for client in side]
    return [*steps, f"{rng.choice(('stop', 'kill'))} {side[1]}", f"start {side[1]}", "wait 19"]


def random_restarts(rng, hosts):
    """Return steps that restart several clients together, usually while the servers are silent."""
    other, *clients = rng.sample([host for host in hosts if host[0] == "c"], rng.randint(3, 5))
    silence = rng.choice(("power_off SERVERS", "power_off SERVERS", "pause SERVERS", ""))
    steps = expand(silence, clients[0], other, hosts)
    # A client that resumes refutes a suspicion, which gives the starting agents a rumor.
    steps += [f"pause {other}", "wait 3"] if rng.random() < 0.7 else []
    steps += [f"{rng.choice(('stop', 'kill'))} {client}" for client in clients]
    steps += [f"{rng.choice(('start', 'start_with_late_join'))} {client}" for client in clients]
    return [*steps, f"resume {other}", "wait 19"]


def random_server_outage(rng, hosts):
    """Return steps in which all servers fail and return, behind a new or established firewall."""
    steps = [f"wait {rng.choice((8, 91, 91))}"]
    steps += [f"lose_servers {rng.choice(('stop', 'kill', 'power_off'))}", "wait 8", "wait 19"]
    if rng.random() < 0.5:
        steps += _random_death(rng, [host for host in hosts if host[0] == "c"])
    return [*steps, "start_servers", "wait 3"]


def _random_death(rng, hosts):
    return [f"{rng.choice(('kill', 'power_off'))} {rng.choice(hosts)}", f"wait {DETECTION_S}"]


def expand(template, node, other, hosts):
    """Return the steps of a template from `EVENTS`, with the names of these hosts."""
    steps = []
    template = template.replace("VALUE", str(900 + hosts.index(node)))
    for step in template.replace("NODE", node).replace("OTHER", other).split(";"):
        step = " ".join(step.split())
        if "SERVERS" in step:
            steps += [step.replace("SERVERS", host) for host in hosts if host[0] in "st"]
        elif "CLIENTS" in step:
            steps += [step.replace("CLIENTS", host) for host in hosts if host[0] in "cd"]
        elif step:
            steps.append(step)
    return steps


def shrink(schedule, still_fails):
    """Return the schedule without the steps that `still_fails(schedule)` does not need."""
    first, *steps = (step.strip() for step in schedule.split(";"))
    size = len(steps)
    while size := size // 2:
        for start in reversed(range(0, len(steps), size)):
            fewer = steps[:start] + steps[start + size :]
            if still_fails("; ".join([first, *fewer])):
                steps = fewer
    return "; ".join([first, *steps])
