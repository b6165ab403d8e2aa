"""The answers that a name may give with any number of datacenters, and how long it may take.

The rules are those of docs/reference/routing.md#other-datacenters. Every remote datacenter has an
instance of the name, whose port is the datacenter's number.
"""

from math import inf

from tests.simulation.failover.expectations import (
    DETECTION_S,
    MARGIN_S,
    QUERY_DETECTION_S,
    REACHABLE,
    TOGETHER_S,
)

LOOKUP_S_MAX = 4.1
"""The limit for any lookup: four seconds, plus the error of the measurement."""
POLICY_S_MAX = 1.5
"""The limit for a routing policy whose name is in use."""
SETTLED_S_MAX, SETTLED_AFTER_S = 0.5, 15
"""The limit for such a policy, once nothing has failed or returned for this long."""
IN_USE_AFTER_S = 2


class Expectation:
    """The answers that one agent may give for one name.

    `contacts` has the `Contact` of each datacenter by number, in the name's order of preference.
    """

    def __init__(self, name, contacts):
        self._is_query, self._contacts = name.endswith(".query"), contacts
        self.returned = set()
        """The datacenters that the name has given, and whose last results the agent thus has."""
        self._previous = set()

    def note_answer(self, datacenters):
        self.returned |= datacenters
        self._previous = datacenters

    def datacenters(self, now):
        """Return the numbers of the datacenters that the name may give now."""
        detection_s = QUERY_DETECTION_S if self._is_query else DETECTION_S
        allowed, losses = set(), {}
        for number, contact in self._contacts.items():
            possible = contact.possible_losses(now, detection_s)
            if REACHABLE in possible:
                allowed.add(number)
            if self._is_query and contact.is_just_lost(now, detection_s):
                # A query gives its last result while a datacenter is overdue, even if that result
                # is from a farther one: docs/discovery/prepared-queries.md
                allowed |= self._previous
            if possible == {REACHABLE}:
                return allowed
            losses[number] = possible - {REACHABLE}
        return allowed | self._last_results(losses)

    def duration_s_max(self, *, used_for_s, settled_for_s):
        if self._is_query or used_for_s < IN_USE_AFTER_S:
            return LOOKUP_S_MAX
        return POLICY_S_MAX if settled_for_s < SETTLED_AFTER_S else SETTLED_S_MAX

    def _last_results(self, losses):
        """Return the allowed datacenters if all are lost, given their possible times of loss."""
        if self._is_query:
            return self.returned
        newest_result_at = max((min(losses[number]) for number in self.returned), default=-inf)
        allowed = set()
        for number, times in losses.items():
            if newest_result_at - max(times) <= TOGETHER_S + MARGIN_S:
                allowed.add(number)
            # Datacenters with the same outages are lost together, however late that is noticed.
            latest_at = max((max(one) for one in losses.values() if one != times), default=-inf)
            if number in self.returned and latest_at - min(times) < TOGETHER_S - MARGIN_S:
                break
        return allowed
