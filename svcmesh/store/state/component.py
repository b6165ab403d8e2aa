"""The interface of a state machine component, and the state that components share.

A component covers one subject: its commands and its fields in the snapshot header. To add one,
create a module in this package and list it in `components.py`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from msgspec import Struct, field

from svcmesh.store.state.commands import Handler
from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.sessions import SessionTable

if TYPE_CHECKING:
    from svcmesh.store.state.keys import KeySpace

Head = Mapping[str, Any]


class Topic(NamedTuple):
    """A subject that a blocking query can watch.

    One of ("key", k), ("prefix", p), ("session", id), ("sessions", ""), ("access", ""), ("counts",
    ""), ("mesh", "") and ("restore", "").
    """

    part: str
    name: str


SESSIONS: Final = Topic("sessions", "")
ACCESS: Final = Topic("access", "")
"""Any ACL change."""
CUTOVER: Final = Topic("counts", "")
"""A change of the store cutover phase."""
MESH: Final = Topic("mesh", "")
"""Any change to the service mesh records."""
RESTORE: Final = Topic("restore", "")
"""A snapshot restore. No command fires this topic, but a restore fires all topics."""


class SharedState(Struct):
    """State that several components use. A snapshot restore replaces `keys` and `key_audit`."""

    keys: KeySpace
    sessions: SessionTable
    fire: Callable[[Iterable[Topic]], None]
    """Wakes the blocking queries that watch any of these topics."""
    key_audit: KeyAudit = field(default_factory=KeyAudit)
    accessor: str | None = None
    """The accessor ID in the command being applied; None if the command has no such field."""


class StateComponent(Protocol):
    """The part of the state machine that handles one subject, such as sessions or ACLs."""

    def __init__(self, shared: SharedState) -> None: ...

    @property
    def handlers(self) -> Iterable[Handler]:
        """The handler for each of the component's command types."""

    def snapshot_header(self) -> dict[str, Any]:
        """Return the component's fields for the snapshot header."""

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Validate the component's fields in an untrusted snapshot header.

        Raises:
            ValueError, TypeError, KeyError: The fields are malformed.
        """

    def restore(self, head: Head) -> None:
        """Load state from a validated snapshot header. Keys and sessions are already restored."""
