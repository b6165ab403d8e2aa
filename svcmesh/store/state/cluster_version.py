"""Version-gated features, and the cluster version from which each may be used.

A server that does not know a command returns an error and continues, so its state would diverge. A
Raft cluster therefore has a cluster version (`raft/cluster_meta.py`). The leader raises it once
every server supports it, and until then commands that need it are rejected.

When you add something to the log, snapshots or RPCs, raise `LATEST`. A command names the version in
its `FEATURE`, and a key of the snapshot header is listed in `SNAPSHOT_FEATURES`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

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

JOIN_TOKENS: Final = 8
"""Join tokens, in the log and in snapshots."""

LATEST: Final = JOIN_TOKENS
"""The highest cluster version that this release supports."""


class VersionedFeature(NamedTuple):
    """A feature that requires a minimum cluster version."""

    version: int
    description: str
    """Names the feature in the error message, such as "a transaction with get-or-empty"."""


USES_ACLS: Final = VersionedFeature(ACCESS, "access control")
USES_ACL_TEMPLATES: Final = VersionedFeature(
    ACL_TEMPLATES,
    "TemplatedPolicies, builtin/global-read-only, or a binding rule that grants a policy",
)
USES_INITIAL_TOKENS: Final = VersionedFeature(
    INITIAL_TOKENS, "permanent deletion of tokens from the configuration"
)
USES_JOIN_TOKENS: Final = VersionedFeature(JOIN_TOKENS, "join tokens")
USES_MESH: Final = VersionedFeature(MESH, "the service mesh")
USES_CUTOVER: Final = VersionedFeature(CUTOVER, "store cutover from Consul")
USES_RAW_NAMES: Final = VersionedFeature(RAW_NAMES, "a name that is not valid UTF-8")
USES_SEQUENCE_PRUNING: Final = VersionedFeature(
    SEQUENCE_PRUNING, "a high-water mark for sequential keys"
)

ACCESS_KEY: Final = "access-records"
"""Snapshot header key for the ACL state."""
ACL_TEMPLATES_KEY: Final = "acl-templates"
"""Snapshot header key that is present if an ACL record needs `ACL_TEMPLATES`."""
INITIAL_TOKENS_KEY: Final = "made-tokens"
"""Snapshot header key for the tokens created from the configuration."""
JOIN_TOKENS_KEY: Final = "join-tokens"
"""Snapshot header key for the join tokens."""
KEY_AUDIT_KEY: Final = "marks-of-changes"
"""Snapshot header key for the number of modification metadata rows."""
MESH_KEY: Final = "mesh-records"
"""Snapshot header key for the service mesh records."""
INTENTION_EDITS_KEY: Final = "intention-edits"
"""Snapshot header key for the recent changes to intentions. Earlier releases ignore it."""
RAW_NAMES_KEY: Final = "raw-names"
"""Snapshot header key that is present if some names may not be valid UTF-8."""
RETIRED_SECRETS_KEY: Final = "retired-secrets"
"""Snapshot header key for `retired_secrets.py`. Earlier releases ignore it."""
SEQUENCE_FLOOR_KEY: Final = "sequence-floor"
"""Snapshot header key for the high-water mark of dropped sequence counters."""

SNAPSHOT_FEATURES: Final = {
    ACCESS_KEY: USES_ACLS,
    ACL_TEMPLATES_KEY: USES_ACL_TEMPLATES,
    INITIAL_TOKENS_KEY: USES_INITIAL_TOKENS,
    JOIN_TOKENS_KEY: USES_JOIN_TOKENS,
    KEY_AUDIT_KEY: VersionedFeature(KEY_AUDIT, "a snapshot with key modification times"),
    MESH_KEY: USES_MESH,
    RAW_NAMES_KEY: USES_RAW_NAMES,
    SEQUENCE_FLOOR_KEY: USES_SEQUENCE_PRUNING,
}
"""The feature that restoring a snapshot uses if its header has the key."""

SMALL_BYTES_MAX: Final = 512 * 1024


def value_features(values: Iterable[bytes]) -> list[VersionedFeature]:
    """Return the features that writing these KV values uses."""
    if any(len(value) > SMALL_BYTES_MAX for value in values):
        return [VersionedFeature(LARGE_VALUES, "a value of more than 512 KiB")]
    return []


def rejection_reason(
    new: Sequence[VersionedFeature], *, version: int | None, supported: Mapping[str, int]
) -> str | None:
    """Return why a command that uses the features `new` is rejected, or None if it is allowed.

    `version` is the cluster version. `supported` maps each server name to the highest version it
    supports. If `version` is None, the lowest of those is used.
    """
    if version is None:
        version = min(supported.values(), default=LATEST)
    found = next((feature for feature in new if feature.version > version), None)
    if found is None:
        return None
    reason = upgrade_needed(found.version, supported)
    reason = reason or "the servers have just been upgraded, try again in a moment"
    return f"{found.description}: {reason}"


def upgrade_needed(version: int, supported: Mapping[str, int]) -> str | None:
    """Return a message that names the servers that do not support `version`, or None if all do."""
    behind = sorted(name for name, highest in supported.items() if highest < version)
    return f"not every server can read that yet. Upgrade {', '.join(behind)}" if behind else None
