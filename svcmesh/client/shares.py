"""Splits a picker's calls among the targets of a routing policy. No I/O or clock."""

from collections.abc import Sequence
from copy import deepcopy
from itertools import accumulate
from random import Random

from svcmesh.client.policies import Candidate, Policy


class ByTarget:
    """Chooses a routing target by its share, then one of its instances by a balancing policy.

    A target without candidates is skipped, so its share goes to the others. Without a routing
    policy, all candidates form one target.
    """

    def __init__(self, policy: Policy, rng: Random) -> None:
        self._policy, self._rng = policy, rng
        self._copies: dict[str, Policy | None] = {}
        """Each target's own copy of the policy. None if the policy cannot be copied."""
        self._groups: list[tuple[Policy | None, list[Candidate]]] = []
        """Empty if there is only one target."""
        self._sums: list[float] = []

    def replace(self, candidates: Sequence[Candidate]) -> None:
        groups: dict[str, list[Candidate]] = {}
        shares: dict[str, float] = {}
        for candidate in candidates:
            routing = candidate.instance.routing
            target, share = ("", 1.0) if routing is None else (routing.target, routing.share)
            groups.setdefault(target, []).append(candidate)
            shares[target] = share
        if len(groups) == 1:
            self._groups = []
            self._policy.replace(candidates)
            return
        self._copies = {target: self._copies.get(target) or self._copy() for target in groups}
        self._groups = [(self._copies[target], group) for target, group in groups.items()]
        self._sums = list(accumulate(shares.values()))
        for policy, group in self._groups:
            if policy is not None:
                policy.replace(group)

    def choose(self) -> Candidate:
        if not self._groups:
            return self._policy.choose()
        ((policy, group),) = self._rng.choices(self._groups, cum_weights=self._sums)
        if policy is None:
            policy = self._policy
            policy.replace(group)
        return policy.choose()

    def _copy(self) -> Policy | None:
        try:
            return deepcopy(self._policy)
        except TypeError:
            return None  # A custom policy can hold a lock or a connection.
