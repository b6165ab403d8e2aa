"""What not every release can read: each novelty, and the level from which a group may use it.

A server that does not know a command answers it with an error and goes on, in another state than
the rest. So a group has a level (`raft/cluster_meta.py`): its leader raises it when the last member has
a release that knows it, and before that what needs it is refused. Whoever adds something to the
log, to snapshots or to calls raises `LATEST`, and adds a line here if it is a command.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from svcmesh.net.rpc.packing import has_raw_text, pack
from svcmesh.store.state.commands import CommandKind

IDENTITY: Final = 1
"""The group has a name: in the log, in snapshots' meta data, in what servers send each other."""

ACCESS: Final = 2
"""Access control: in the log and in snapshots."""

LARGE_VALUES: Final = 3
"""Values of more than `SMALL_BYTES_MAX`, which servers refused before."""

MADE: Final = 4
"""Which tokens were made for the configuration, so that who deletes one does so for good."""

ABOVE: Final = 4
"""Indexes that are ahead of the log's, since a snapshot with higher ones was restored."""

MOVING: Final = 5
"""Taking the place of Consul's store, with changes that follow its snapshot."""

MARKS: Final = 5
"""When and for whom keys were changed: in commands and in snapshots."""

MESH: Final = 5
"""The service mesh: in the log and in snapshots."""

RAW_NAMES: Final = 6
"""Names that are no UTF-8 (`rpc/packing.py`): in commands and in snapshots."""

SEQUENCE_PRUNING: Final = 7
"""Counters of deleted sequential keys are replaced by one high-water mark (`sequences.py`)."""

LATEST: Final = SEQUENCE_PRUNING
"""What this release can read."""


Test = Callable[[CommandKind | None, Any], bool]
"""Whether a command, given by its kind and body, has something; or a question, without a kind."""


class VersionedFeature(NamedTuple):
    """Something that came with a level."""

    level: int
    what: str
    """For the refusal, as "a transaction with get-or-empty"."""
    is_in: Test


ACCESS_KEY: Final = "access-records"
"""Of access control in the head of a snapshot."""
MADE_KEY: Final = "made-tokens"
"""Likewise, of tokens that were made for the configuration."""
MARKS_KEY: Final = "marks-of-changes"
"""Likewise, how many marks there are."""
MESH_KEY: Final = "mesh-records"
"""Likewise, of the service mesh."""
RAW_NAMES_KEY: Final = "raw-names"
"""Likewise, that there may be names which are no UTF-8."""
SEQUENCE_FLOOR_KEY: Final = "sequence-floor"
"""Likewise, the high-water mark of dropped sequence counters."""

SMALL_BYTES_MAX: Final = 512 * 1024
_WITH_VALUE: Final = frozenset(
    {CommandKind.SET, CommandKind.CAS, CommandKind.SEQUENCE, CommandKind.LOCK, CommandKind.UNLOCK}
)


def _has_large_value(kind: CommandKind | None, body: Any) -> bool:  # noqa: ANN401 -- as in `VersionedFeature`
    if kind in _WITH_VALUE:
        return any(map(_is_large, body[1:2]))
    if kind is CommandKind.TRANSACTION:
        return any(_is_large(field) for each in body if isinstance(each, list) for field in each)
    return False


def _is_large(value: object) -> bool:
    return isinstance(value, bytes) and len(value) > SMALL_BYTES_MAX


def _is(*kinds: CommandKind, restores: str = "") -> Test:
    """Whether a command is one of these, or restores a snapshot with this key in its head."""
    packed = pack(restores) if restores else None

    def is_in(kind: CommandKind | None, body: Any) -> bool:  # noqa: ANN401 -- as in `VersionedFeature`
        if packed is not None and kind is CommandKind.RESTORE_PART:
            return any(isinstance(field, bytes) and packed in field for field in body)
        return kind in kinds

    return is_in


_restores_raw_names: Final = _is(restores=RAW_NAMES_KEY)

NOVELTIES: Final[tuple[VersionedFeature, ...]] = (
    VersionedFeature(LARGE_VALUES, "a value of more than 512 KiB", _has_large_value),
    VersionedFeature(
        ACCESS,
        "access control",
        _is(
            CommandKind.ACCESS_SET,
            CommandKind.ACCESS_DELETE,
            CommandKind.ACCESS_BOOTSTRAP,
            restores=ACCESS_KEY,
        ),
    ),
    VersionedFeature(
        MADE,
        "tokens that stay deleted though the configuration has them",
        _is(CommandKind.ACCESS_MADE, restores=MADE_KEY),
    ),
    VersionedFeature(
        ABOVE, "a snapshot whose indexes are above those here", _is(CommandKind.RESTORE_ABOVE)
    ),
    VersionedFeature(
        ABOVE, "the end of a session that came with a snapshot", _is(CommandKind.SESSION_LOSE)
    ),
    VersionedFeature(MARKS, "a snapshot that says when keys were changed", _is(restores=MARKS_KEY)),
    VersionedFeature(MESH, "the service mesh", _is(CommandKind.MESH_CHANGE, restores=MESH_KEY)),
    VersionedFeature(
        MOVING,
        "taking the place of Consul's store",
        _is(CommandKind.COUNTS_SET, CommandKind.RESTORE_MOVED),
    ),
    VersionedFeature(
        RAW_NAMES,
        "a name that is no UTF-8",
        lambda kind, body: _restores_raw_names(kind, body) or has_raw_text(body),
    ),
    VersionedFeature(
        SEQUENCE_PRUNING,
        "a high-water mark for sequential keys",
        _is(CommandKind.PRUNE_SEQUENCES, restores=SEQUENCE_FLOOR_KEY),
    ),
)


def new_in(
    kind: CommandKind | None, body: object, novelties: Sequence[VersionedFeature] = NOVELTIES
) -> list[VersionedFeature]:
    """What a command has that not every release knows: nothing, mostly."""
    return [one for one in novelties if one.is_in(kind, body)]


def refusal(
    new: Sequence[VersionedFeature], *, level: int | None, reads: Mapping[str, int]
) -> str | None:
    """Why a command with this in it cannot be in the log of a group of this level; None: it can.

    `reads` is the level that each server's release can read, by name; without a `level` the lowest
    of these counts.
    """
    if level is None:
        level = min(reads.values(), default=LATEST)
    found = next((one for one in new if one.level > level), None)
    if found is None:
        return None
    behind = sorted(name for name, level_read in reads.items() if level_read < found.level)
    if not behind:
        return f"{found.what}: the servers have just been upgraded, try again in a moment"
    return f"{found.what}: not every server can read that yet. Upgrade {', '.join(behind)}"
