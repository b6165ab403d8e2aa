"""What the agents of a pool say of themselves, gone through once for all readers."""

from collections.abc import Generator, Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from gossip.serf.events import Member, MemberStatus
from svcmesh.cluster.lan.tags import BACKUPS_DENIED_TAG, CUT_OFF_TAG, ENFORCED_TAG

STEP: Final = 50
"""Members that are looked at before others get their turn."""


class MemberSummary(Struct, frozen=True, kw_only=True):
    """Names of agents that are alive."""

    builds: Mapping[str, Sequence[str]] = {}
    """Names by the version that they run."""
    unguarded: Sequence[str] = ()
    """Without access control."""
    guarded: frozenset[str] = frozenset()
    """With access control."""
    lenient: Sequence[str] = ()
    """Of those, who refuses nobody."""
    cut_off: Mapping[str, str] = {}
    """Who says that no server answers, and why, in a word."""
    backups_denied: Sequence[str] = ()
    """Agents that deny the requests of a snapshot agent."""


def take_census(members: Iterable[Member]) -> Generator[None, None, MemberSummary]:
    """Go through a member table in short steps (`lib/loop/time_slicing.py`)."""
    builds: dict[str, list[str]] = {}
    unguarded, guarded, lenient = list[str](), set[str](), list[str]()
    cut_off: dict[str, str] = {}
    backups_denied: list[str] = []
    for number, member in enumerate(members):
        if number % STEP == 0:
            yield
        if member.status is not MemberStatus.ALIVE:
            continue
        name, tags = member.name, member.tags
        if "svcmesh" in tags:
            builds.setdefault(tags.get("build", ""), []).append(name)
        if why := tags.get(CUT_OFF_TAG):
            cut_off[name] = why
        if BACKUPS_DENIED_TAG in tags:
            backups_denied.append(name)
        if (guard := tags.get("acls")) == "0":
            unguarded.append(name)
        elif guard == "1":
            guarded.add(name)
            if tags.get(ENFORCED_TAG) == "0":
                lenient.append(name)
    return MemberSummary(
        builds=builds,
        unguarded=unguarded,
        guarded=frozenset(guarded),
        lenient=lenient,
        cut_off=cut_off,
        backups_denied=backups_denied,
    )
