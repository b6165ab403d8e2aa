"""Computes and applies the `Difference` between two results of a service.

Both sides sort a result's instances by their text, so that a position identifies one. The sender
therefore needs only a hash of each old instance. If hashes collide, the receiver notices that the
digest is wrong.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from operator import itemgetter

from msgspec.structs import replace

from svcmesh.dns.remote_codec import (
    INSTANCES_MAX,
    Difference,
    FoundInstances,
    LookupService,
    PackedInstance,
    digest_of,
)
from svcmesh.errors import DecodeError


class SortedResult:
    """A complete result, prepared for comparisons with earlier ones."""

    def __init__(self, found: FoundInstances) -> None:
        rows = _sort_by_text(found.instances)
        self.found = replace(found, instances=[instance for _, instance in rows])
        self.hashes = [hash(text) for text, _ in rows]
        self.digest = digest_of(found, [text for text, _ in rows])

    def difference_from(self, old_hashes: Sequence[int]) -> FoundInstances:
        """Return the response for a caller that has the result with these `hashes`."""
        added = [self.found.instances[at] for at in _unmatched(self.hashes, old_hashes)]
        if len(added) == len(self.hashes):
            return self.found
        difference = Difference(_unmatched(old_hashes, self.hashes), added, self.digest)
        return replace(self.found, instances=[], difference=difference)


async def fetch_by_difference(
    send: Callable[[LookupService], Awaitable[FoundInstances]],
    lookup: LookupService,
    old: FoundInstances,
) -> FoundInstances:
    """Return the response to `lookup`, but ask the server only for its difference from `old`.

    If that does not produce the server's result, fetch the whole result. Raises the errors of
    `send`, or `DecodeError`.
    """
    response = await send(replace(lookup, accepts_difference=True))
    if response.difference is None:
        return response
    if (found := _apply(old, response, response.difference)) is not None:
        return found
    response = await send(replace(lookup, version="", digest="", wait_s=0.0))
    if response.difference is not None or response.is_unchanged:
        raise DecodeError(lookup.METHOD, "the server did not send a complete result")
    return response


def _apply(
    old: FoundInstances, response: FoundInstances, difference: Difference
) -> FoundInstances | None:
    """Return `response` with all its instances, or None if those are not what the server has."""
    removed = set(difference.removed)
    rows = [row for at, row in enumerate(_sort_by_text(old.instances)) if at not in removed]
    rows += _sort_by_text(difference.added)
    found = replace(response, instances=[instance for _, instance in rows], difference=None)
    digest = digest_of(found, [text for text, _ in rows])
    return found if digest == difference.digest and len(rows) <= INSTANCES_MAX else None


def _sort_by_text(instances: list[PackedInstance]) -> list[tuple[str, PackedInstance]]:
    return sorted(((ascii(one), one) for one in instances), key=itemgetter(0))


def _unmatched(hashes: Sequence[int], others: Sequence[int]) -> list[int]:
    """Return the positions of the `hashes` that `others` lacks, counting duplicates separately."""
    remaining, positions = Counter(others), []
    for at, one in enumerate(hashes):
        if remaining[one]:
            remaining[one] -= 1
        else:
            positions.append(at)
    return positions
