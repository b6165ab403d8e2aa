"""What a part of the state is, and what all parts share.

A part is one subject: its commands, and what of it stands in the head of a frozen state. To add
one, write it beside the others and put it into the table of `components.py`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from msgspec import Struct, field

from svcmesh.store.state.commands import CommandKind, Decoded
from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.sessions import SessionTable

Apply = Callable[[Decoded, int, int], Any]
"""Applies a command's body at an index and a wall-clock time (ms); its value, or steps to it.

It raises `CommandError`, and has changed nothing but keys then: those are undone.
"""

Head = Mapping[str, Any]


class Topic(NamedTuple):
    """What a query can wait for.

    ("key", k), ("prefix", p), ("session", id), ("sessions", ""), ("access", ""),
    ("counts", ""), ("mesh", "").
    """

    part: str
    name: str


SESSIONS: Final = Topic("sessions", "")
ACCESS: Final = Topic("access", "")
"""Any change of access control."""
COUNTS: Final = Topic("counts", "")
"""Another store counts."""
MESH: Final = Topic("mesh", "")
"""Any change of the service mesh."""


class SharedState(Struct):
    """What more than one part needs. A restored snapshot brings other keys."""

    keys: KeySpace
    sessions: SessionTable
    fire: Callable[[Iterable[Topic]], None]
    """Wakes who waits for one of these."""
    marks: KeyAudit = field(default_factory=KeyAudit)


class StateComponent(Protocol):
    """One subject of the state."""

    def __init__(self, shared: SharedState) -> None: ...

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """What it can do."""

    def head(self) -> dict[str, Any]:
        """Its fields in the head of a frozen state."""

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Look at its fields in the head of a state that comes from elsewhere.

        Raises:
            ValueError, TypeError, KeyError: They have another shape.
        """

    def take(self, head: Head) -> None:
        """Take over from a head that was checked; keys and sessions are there already."""
