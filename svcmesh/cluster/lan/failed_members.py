"""Members that had failed when an agent ended, and why: its next run goes on from there.

Otherwise it would take all for well, and after a restart of every agent nobody would miss them.
Whoever has left or come back meanwhile is known to the others, who tell when we join.
"""

from typing import Final

import msgspec
from msgspec import Struct

from gossip import Gossip
from gossip.serf.events import Member
from gossip.swim.history import StateChange
from gossip.types import MemberName

FAILED_MAX: Final = 1000
ACCUSED_MAX: Final = 100
STEPS_MAX: Final = 10
"""So many failed members are kept, members that were doubted last, and steps of each."""


class FailedMembersSnapshot(Struct, frozen=True):
    """Times are the wall clock's."""

    failed: list[tuple[Member, float]] = []
    """The longest gone first."""
    accusations: dict[MemberName, list[tuple[float, StateChange]]] = {}
    """Who was doubted by whom and why; the member that was accused last at the end."""


_read: Final = msgspec.json.Decoder(FailedMembersSnapshot).decode


def fallen_in(gossip: Gossip) -> FailedMembersSnapshot:
    """Those that this run knows of."""
    names = reversed(gossip.accused(ACCUSED_MAX))
    return FailedMembersSnapshot(
        gossip.failed()[-FAILED_MAX:],
        {name: gossip.accusations(name)[-STEPS_MAX:] for name in names},
    )


def recall(gossip: Gossip, fallen: FailedMembersSnapshot) -> None:
    """Have a run that has not joined yet know them."""
    gossip.recall_failed(fallen.failed)
    for name, steps in fallen.accusations.items():
        gossip.recall(name, steps)


def pack_fallen(fallen: FailedMembersSnapshot) -> bytes:
    """As a file, without those whose names are no text."""
    accused = fallen.accusations.items()
    return msgspec.json.encode(
        FailedMembersSnapshot(
            [one for one in fallen.failed if _is_text(one)],
            {name: steps for name, steps in accused if _is_text({name: steps})},
        )
    )


def unpack_fallen(raw: bytes) -> FailedMembersSnapshot:
    """Read `pack_fallen`.

    Raises:
        ValueError: It is something else.
    """
    return _read(raw)


def _is_text(value: object) -> bool:
    try:
        msgspec.json.encode(value)
    except UnicodeEncodeError:
        return False
    return True
