"""Reads a member's role from its tags. `swim/hubs/` explains hubs and dependents."""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final

from gossip.errors import DecodeError
from gossip.serf.restart_grace import AWAY_TAG
from gossip.swim.hubs.topology import Role
from gossip.wire.serf_values import decode_tags_untrusted

DEPENDENT_TAG: Final = "via_hubs"
"""Set by the library while the member reaches some other members only through hubs.

Its value is the cause (`swim/hubs/topology.py`).
"""

IsHub = Callable[[Mapping[str, str]], bool]
"""Returns whether the member with these tags is a hub. It must depend on nothing else."""


@lru_cache(maxsize=8192)
def role_of(is_hub: IsHub, meta: bytes) -> Role:
    try:
        tags = decode_tags_untrusted(meta)
    except DecodeError:
        return Role.ORDINARY
    if is_hub(tags):
        return Role.RESTARTING_HUB if AWAY_TAG in tags else Role.HUB
    return Role.DEPENDENT if DEPENDENT_TAG in tags else Role.ORDINARY


def cause_of(meta: bytes) -> str:
    """Return the value of `DEPENDENT_TAG` in metadata whose role is `Role.DEPENDENT`."""
    return decode_tags_untrusted(meta)[DEPENDENT_TAG]


def with_dependence(tags: Mapping[str, str], cause: str | None) -> dict[str, str]:
    """Return `tags` with `DEPENDENT_TAG` set to `cause`, or without it if that is None."""
    others = {name: value for name, value in tags.items() if name != DEPENDENT_TAG}
    return others if cause is None else others | {DEPENDENT_TAG: cause}
