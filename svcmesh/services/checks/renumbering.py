"""Finds the checks of which a reload or a registration changes only the ID. No I/O.

Default IDs depend on the number and order of a service's checks, so adding one renames others.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from svcmesh.services.definitions.checks import CheckDefinition, Ttl


def renumbered(old: Sequence[CheckDefinition], new: Sequence[CheckDefinition]) -> dict[str, str]:
    """Return the new ID of each renumbered check, by its old ID.

    The state of a TTL check stays with its ID, because programs send their heartbeats to that ID.
    """
    unchanged = set(old).intersection(new)
    old_ids: dict[CheckDefinition, list[str]] = {}
    for check in old:
        if check not in unchanged and not isinstance(check.source, Ttl):
            old_ids.setdefault(replace(check, id=""), []).append(check.id)
    new_ids = {}
    for check in new:
        if check not in unchanged and (candidates := old_ids.get(replace(check, id=""))):
            new_ids[candidates.pop(0)] = check.id
    return new_ids
