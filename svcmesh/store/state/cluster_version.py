"""Version-gated features, and the cluster version from which each may be used.

A server that does not know a command returns an error and continues, so its state would diverge. A
Raft cluster therefore has a cluster version (`raft/cluster_meta.py`). The leader raises it once
every server supports it, and until then commands that need it are rejected.

When you add something to the log, snapshots or RPCs, raise `LATEST`. If it is a command, also add
it to `VERSIONED_FEATURES`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from svcmesh.acl.records import (
    GLOBAL_READ_ONLY,
    Role,
    Token,
    decode_record_untrusted,
    newer_field,
)
from svcmesh.errors import DecodeError
from svcmesh.net.rpc.packing import has_raw_text, pack
from svcmesh.store.state.commands import CommandKind

IDENTITY: Final = 1
"""The cluster ID, in the log, snapshot metadata and messages between servers."""

ACCESS: Final = 2
"""ACLs, in the log and in snapshots."""

LARGE_VALUES: Final = 3
"""Values larger than `SMALL_BYTES_MAX`, which older servers reject."""

INITIAL_TOKENS: Final = 4
"""A record of the tokens created from the configuration, so that deleting one is permanent."""

INDEX_OFFSET: Final = 4
"""Indexes ahead of the Raft log's, after restoring a snapshot with higher indexes."""

CUTOVER: Final = 5
"""Store cutover from Consul, including changes made after its snapshot."""

KEY_AUDIT: Final = 5
"""Modification metadata (time and token) for KV entries, in commands and in snapshots."""

MESH: Final = 5
"""The service mesh: in the log and in snapshots."""

RAW_NAMES: Final = 6
"""Names that are not valid UTF-8 (`net/rpc/packing.py`), in commands and in snapshots."""

SEQUENCE_PRUNING: Final = 7
"""Counters of deleted sequential keys are replaced by one high-water mark (`sequences.py`)."""

EDIT_HISTORY: Final = 7
"""Queries for the old and new values of keys and intentions."""

CA_ROOT_SETTINGS: Final = 7
"""`RootCertTTL` and the key type of the mesh CA. Older servers drop them from its record."""

ACL_TEMPLATES: Final = 7
"""Templated policies, binding rules that grant policies, and `builtin/global-read-only`."""

LATEST: Final = SEQUENCE_PRUNING
"""The highest cluster version that this release supports."""


FeatureTest = Callable[[CommandKind | None, Any], bool]
"""Tests whether a command (kind and body) uses a feature. The kind is None for a query."""


class VersionedFeature(NamedTuple):
    """A feature that requires a minimum cluster version."""

    version: int
    description: str
    """Names the feature in the error message, such as "a transaction with get-or-empty"."""
    is_in: FeatureTest


ACCESS_KEY: Final = "access-records"
"""Snapshot header key for the ACL state."""
ACL_TEMPLATES_KEY: Final = "acl-templates"
"""Snapshot header key that is present if an ACL record needs `ACL_TEMPLATES`."""
INITIAL_TOKENS_KEY: Final = "made-tokens"
"""Snapshot header key for the tokens created from the configuration."""
KEY_AUDIT_KEY: Final = "marks-of-changes"
"""Snapshot header key for the number of modification metadata rows."""
MESH_KEY: Final = "mesh-records"
"""Snapshot header key for the service mesh records."""
INTENTION_EDITS_KEY: Final = "intention-edits"
"""Snapshot header key for the recent changes to intentions. Earlier releases ignore it."""
RAW_NAMES_KEY: Final = "raw-names"
"""Snapshot header key that is present if some names may not be valid UTF-8."""
SEQUENCE_FLOOR_KEY: Final = "sequence-floor"
"""Snapshot header key for the high-water mark of dropped sequence counters."""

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


def _is(*kinds: CommandKind, restores: str = "") -> FeatureTest:
    """Return a test for commands of `kinds`, and for restores that contain the key `restores`."""
    packed = pack(restores) if restores else None

    def is_in(kind: CommandKind | None, body: Any) -> bool:  # noqa: ANN401 -- as in `VersionedFeature`
        if packed is not None and kind is CommandKind.RESTORE_PART:
            return any(isinstance(field, bytes) and packed in field for field in body)
        return kind in kinds

    return is_in


def _configures_ca_roots(kind: CommandKind | None, body: Any) -> bool:  # noqa: ANN401 -- as in `VersionedFeature`
    if kind is not CommandKind.MESH_CHANGE:
        return False
    from svcmesh.mesh.ca_config import has_root_settings  # lazy: few agents need it

    return has_root_settings(body[0])


_restores_raw_names: Final = _is(restores=RAW_NAMES_KEY)
_restores_acl_templates: Final = _is(restores=ACL_TEMPLATES_KEY)


def _has_acl_templates(kind: CommandKind | None, body: Any) -> bool:  # noqa: ANN401 -- as in `VersionedFeature`
    if kind is not CommandKind.ACCESS_SET:
        return _restores_acl_templates(kind, body)
    try:
        record = decode_record_untrusted(body[0])
    except (DecodeError, LookupError, TypeError):
        # The state machine rejects a malformed command.
        return False
    is_read_only = isinstance(record, Token | Role) and GLOBAL_READ_ONLY in record.policies
    return is_read_only or newer_field(record) is not None


VERSIONED_FEATURES: Final[tuple[VersionedFeature, ...]] = (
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
        ACL_TEMPLATES,
        "TemplatedPolicies, builtin/global-read-only, or a binding rule that grants a policy",
        _has_acl_templates,
    ),
    VersionedFeature(
        INITIAL_TOKENS,
        "permanent deletion of tokens from the configuration",
        _is(CommandKind.ACCESS_TOKEN_CREATED, restores=INITIAL_TOKENS_KEY),
    ),
    VersionedFeature(
        INDEX_OFFSET,
        "a snapshot with higher indexes than this cluster's",
        _is(CommandKind.RESTORE_ABOVE),
    ),
    VersionedFeature(
        INDEX_OFFSET,
        "invalidating a session restored from a snapshot",
        _is(CommandKind.SESSION_LOSE),
    ),
    VersionedFeature(
        KEY_AUDIT, "a snapshot with key modification times", _is(restores=KEY_AUDIT_KEY)
    ),
    VersionedFeature(MESH, "the service mesh", _is(CommandKind.MESH_CHANGE, restores=MESH_KEY)),
    VersionedFeature(
        CA_ROOT_SETTINGS, "RootCertTTL or a key type for the mesh CA", _configures_ca_roots
    ),
    VersionedFeature(
        CUTOVER,
        "store cutover from Consul",
        _is(CommandKind.CUTOVER_SET, CommandKind.RESTORE_MOVED),
    ),
    VersionedFeature(
        RAW_NAMES,
        "a name that is not valid UTF-8",
        lambda kind, body: _restores_raw_names(kind, body) or has_raw_text(body),
    ),
    VersionedFeature(
        SEQUENCE_PRUNING,
        "a high-water mark for sequential keys",
        _is(CommandKind.PRUNE_SEQUENCES, restores=SEQUENCE_FLOOR_KEY),
    ),
)


def features_in(
    kind: CommandKind | None,
    body: object,
    features: Sequence[VersionedFeature] = VERSIONED_FEATURES,
) -> list[VersionedFeature]:
    """Return the version-gated features that a command uses. Usually there are none."""
    return [feature for feature in features if feature.is_in(kind, body)]


def rejection_reason(
    new: Sequence[VersionedFeature], *, version: int | None, reads: Mapping[str, int]
) -> str | None:
    """Return why a command that uses the features `new` is rejected, or None if it is allowed.

    `version` is the cluster version. `reads` maps each server's name to the highest version that it
    supports. If `version` is None, the lowest of those is used.
    """
    if version is None:
        version = min(reads.values(), default=LATEST)
    found = next((feature for feature in new if feature.version > version), None)
    if found is None:
        return None
    reason = upgrade_needed(found.version, reads)
    reason = reason or "the servers have just been upgraded, try again in a moment"
    return f"{found.description}: {reason}"


def upgrade_needed(version: int, reads: Mapping[str, int]) -> str | None:
    """Return a message that names the servers that do not support `version`, or None if all do."""
    behind = sorted(name for name, supported in reads.items() if supported < version)
    return f"not every server can read that yet. Upgrade {', '.join(behind)}" if behind else None
