"""The answers that dc1 may give, from the times at which it lost dc2 and dc3.

The rules are those of docs/reference/routing.md#other-datacenters. dc2 is nearer than dc3. Each
instance's port is the number of its datacenter, and an error stands for itself.
"""

from itertools import product
from math import inf

DETECTION_S = 4.5
"""The time to leave a silent datacenter: four seconds, plus that of the lookup itself."""
QUERY_DETECTION_S = 6
"""A prepared query also reuses a result for a second, and first tries the silent datacenter."""
LOCAL_DETECTION_S = 12
"""The time to give up on silent local servers: docs/reference/server-requests.md"""
RETURN_S = 12
"""The time to use a datacenter again after its link has returned."""
TOGETHER_S, MARGIN_S = 10, 4
"""Datacenters that fail within about ten seconds of each other keep their order."""

REACHABLE = inf
"""Stands in for the time of a failure that has not happened."""


class Contact:
    """The outages of one remote datacenter, as seen from dc1."""

    def __init__(self):
        self._outages = []
        """Each outage's beginning and end, and by how much an agent may misjudge its beginning."""

    def update(self, *, is_reachable, now, has_local_servers):
        was_reachable = not self._outages or self._outages[-1][1] < inf
        if was_reachable and not is_reachable:
            self._outages.append([now, inf, 0 if has_local_servers else LOCAL_DETECTION_S])
        elif is_reachable and not was_reachable:
            self._outages[-1][1] = now

    def is_just_lost(self, now, detection_s):
        """Return whether an outage is in progress that an agent may not have detected yet."""
        return any(
            began_at <= now < min(ended_at, began_at + detection_s)
            for began_at, ended_at, _ in self._outages
        )

    def possible_losses(self, now, detection_s):
        """Return the times at which an agent may believe that it lost contact, or `REACHABLE`."""
        possible = {REACHABLE}
        for began_at, ended_at, late_s in self._outages:
            if min(now, ended_at) - began_at >= max(detection_s, late_s):
                possible -= {REACHABLE}
            possible |= {began_at, began_at + late_s / 2}
            if ended_at < inf:
                # An agent can miss a short time between two outages.
                next_at = min([now, *(at for at, *_ in self._outages if at >= ended_at)])
                is_back = next_at - ended_at >= RETURN_S
                possible = {REACHABLE} if is_back else possible | {REACHABLE}
        return possible


def reachable_last(second_at, third_at):
    """Return each set of datacenters that a policy may choose from, given their times of loss."""
    if REACHABLE in (second_at, third_at):
        return [{port for port, at in ((2, second_at), (3, third_at)) if at == REACHABLE}]
    apart_s, later = abs(second_at - third_at), {2 if second_at > third_at else 3}
    return [
        *([{2, 3}] if apart_s <= TOGETHER_S + MARGIN_S else []),
        *([later] if apart_s >= TOGETHER_S - MARGIN_S else []),
    ]


def first_choice(second_at, third_at):
    """A name that prefers dc2 to dc3, by a failover list or by `NearestN`."""
    return [{min(ports)} for ports in reachable_last(second_at, third_at)]


def last_answer(second_at, third_at):
    """A prepared query of that kind, which keeps only its last result."""
    if second_at < third_at < REACHABLE:
        return [{3}] if third_at - second_at > QUERY_DETECTION_S else [{2}, {3}]
    if third_at <= second_at < REACHABLE:
        return [{2}, {3}]  # It may not have returned to dc2 before that failed.
    return first_choice(second_at, third_at)


def only_in_second(second_at, third_at):
    return [{2}]


def only_in_third(second_at, third_at):
    """A service that `NearestN = 1` may use only while dc2 is unreachable."""
    if second_at == REACHABLE:
        return [{"NXDOMAIN"}]
    return [{3}] if third_at == REACHABLE else [{3}, {"SERVFAIL"}]


RULES = {
    "list.service": first_choice,
    "split.service": reachable_last,
    "web.service": first_choice,
    "near.service": only_in_second,
    "far.service": only_in_third,
    "web.query": last_answer,
    "near.query": only_in_second,
    "far.query": only_in_third,
}


def allowed(name, second, third, now):
    """Return the answers that a lookup of `name` may give now, each as a set of ports."""
    detection_s = QUERY_DETECTION_S if name.endswith(".query") else DETECTION_S
    losses = (contact.possible_losses(now, detection_s) for contact in (second, third))
    return [answers for times in product(*losses) for answers in RULES[name](*times)]
