"""Load balancing policies, which choose the instance for the next call. No I/O or clock.

A policy receives the candidates whenever they change, and chooses one per call. Each policy belongs
to one picker, which calls it while holding its lock.
"""

import heapq
from bisect import bisect
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from random import Random
from typing import Final, Protocol

from svcmesh.client import arguments
from svcmesh.client.forks import unseeded_random
from svcmesh.client.instances import Instance

LEAST_PENDING_SAMPLE: Final = 16
"""Maximum number of candidates compared per pick.

Sampling balances almost as well as comparing all of them, at a bounded cost.
"""

NEAR_FACTOR: Final = 1.25
NEAR_S: Final = 0.001
"""A candidate counts as nearest if its RTT is within `NEAR_FACTOR` times the lowest RTT, or at most
`NEAR_S` above it.
"""


@dataclass(slots=True, eq=False)
class Candidate:
    """An instance that a policy can choose, with its current load and round-trip time."""

    instance: Instance
    pending: int = 0
    """Number of calls in progress."""
    rtt_s: float = float("inf")
    """Estimated round-trip time to the instance's node, or infinity if unknown."""

    @property
    def weight(self) -> int:
        """The instance's weight, with negative values treated as 0."""
        return max(self.instance.weight, 0)


class Policy(Protocol):
    """A load balancing policy: decides which instance a picker returns next."""

    def replace(self, candidates: Sequence[Candidate]) -> None:
        """Replace the candidates to choose from. `candidates` is never empty."""

    def choose(self) -> Candidate:
        """Return the candidate for the next call."""


class RoundRobin:
    """Weighted round-robin load balancing.

    Uses stride scheduling: the candidate with the lowest position is chosen, and its position
    advances by the inverse of its weight. A new candidate starts at a random position near the
    front, so that a service's clients do not all start with the same instance.
    """

    def __init__(self, rng: Random | None = None) -> None:
        self._rng = checked_rng(rng)
        self._queue: list[tuple[float, float, Candidate]] = []

    def replace(self, candidates: Sequence[Candidate]) -> None:
        """Replace the candidates. Those already present keep their position in the rotation."""
        positions = {candidate.instance.key: position for position, _, candidate in self._queue}
        front = min(positions.values(), default=0.0)
        queue = []
        for one in weighted(candidates):
            place = positions.get(one.instance.key)
            if place is None:
                place = front + self._rng.random() / max(one.weight, 1)
            queue.append((place, self._rng.random(), one))
        heapq.heapify(queue)
        self._queue = queue

    def choose(self) -> Candidate:
        """Return the next candidate in the weighted rotation."""
        position, tie, candidate = self._queue[0]
        heapq.heapreplace(self._queue, (position + 1 / max(candidate.weight, 1), tie, candidate))
        return candidate


class RandomChoice:
    """Random load balancing, with probabilities proportional to the weights."""

    def __init__(self, rng: Random | None = None) -> None:
        self._rng = checked_rng(rng)
        self._candidates: Sequence[Candidate] = ()
        self._sums: list[int] = []

    def replace(self, candidates: Sequence[Candidate]) -> None:
        self._candidates = weighted(candidates)
        self._sums = list(accumulate(max(candidate.weight, 1) for candidate in self._candidates))

    def choose(self) -> Candidate:
        """Return a random candidate, with probability proportional to its weight."""
        return self._candidates[bisect(self._sums, self._rng.random() * self._sums[-1])]


class LeastPending:
    """Load balancing by fewest pending calls relative to weight. Ties are broken at random."""

    def __init__(self, rng: Random | None = None) -> None:
        self._rng = checked_rng(rng)
        self._candidates: Sequence[Candidate] = ()

    def replace(self, candidates: Sequence[Candidate]) -> None:
        self._candidates = weighted(candidates)

    def choose(self) -> Candidate:
        """Return the least loaded candidate from a random sample."""
        count = min(LEAST_PENDING_SAMPLE, len(self._candidates))
        sample = self._rng.sample(self._candidates, count)
        return min(sample, key=lambda candidate: (candidate.pending + 1) / max(candidate.weight, 1))


class Nearest:
    """Load balancing by lowest round-trip time, estimated from network coordinates.

    Among instances that are about equally near, the least loaded is chosen. Without coordinates,
    instances on the agent's own node are preferred and all others are treated as equally distant.
    """

    def __init__(self, rng: Random | None = None) -> None:
        self._least_pending = LeastPending(rng)

    def replace(self, candidates: Sequence[Candidate]) -> None:
        """Replace the candidates, keeping only those with about the lowest round-trip time."""
        candidates = weighted(candidates)
        nearest_s = min(candidate.rtt_s for candidate in candidates)
        limit_s = max(nearest_s * NEAR_FACTOR, nearest_s + NEAR_S)
        self._least_pending.replace([one for one in candidates if one.rtt_s <= limit_s])

    def choose(self) -> Candidate:
        """Return the least loaded of the nearest candidates."""
        return self._least_pending.choose()


def checked_rng(rng: Random | None) -> Random:
    return unseeded_random() if rng is None else arguments.instance_of("rng", rng, Random)


def checked_policy(policy: Policy | None) -> Policy:
    """Return `policy`, or round-robin if it is None."""
    if policy is None:
        return RoundRobin()
    if isinstance(policy, type) or not (hasattr(policy, "replace") and hasattr(policy, "choose")):
        raise arguments.wrong_type("policy", "a policy object such as RoundRobin()", policy)
    return policy


def weighted(candidates: Sequence[Candidate]) -> Sequence[Candidate]:
    """Return the candidates with a positive weight, or all candidates if every weight is 0."""
    return [candidate for candidate in candidates if candidate.weight] or candidates
