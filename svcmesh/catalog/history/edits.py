"""Computes the old and new values that differ between two revisions of a catalog record."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from svcmesh.catalog.history.versions import version_of
from svcmesh.catalog.records import (
    CheckRecord,
    NodeRecord,
    QueryRecord,
    RoutingRecord,
    ServiceRecord,
)

EDITS_MAX: Final = 6
"""The most edits retained per change. This and `LETTERS_MAX` bound the change log's size."""
LETTERS_MAX: Final = 64

VERSION: Final = "version"
TAGS: Final = "tags"


class Edit(NamedTuple):
    """One changed value, as text for display. An empty value means that it was not set."""

    field: str
    """For example `port`, or `meta pool-size` for one metadata key."""
    old: str
    new: str


def service_values(service: ServiceRecord) -> dict[str, str]:
    """Return a service instance's port, address, version, tags and other fields as text.

    The keys are display labels. Fields whose change is most likely to break clients come first.
    """
    version = version_of(service)
    return {
        "port": str(service.port or ""),
        **{f"port {named.name}": str(named.port) for named in service.ports},
        "address": service.address,
        "socket": service.socket_path,
        VERSION: version,
        TAGS: ", ".join(service.tags),
        **_prefixed("meta", service.meta),
        **{
            f"address {name}": f"{tagged.address}:{tagged.port}"
            for name, tagged in service.tagged_addresses.items()
        },
        "weights": f"{service.weight_passing}/{service.weight_warning}",
    }


def service_edits(old: ServiceRecord, new: ServiceRecord) -> tuple[Edit, ...]:
    """Return the fields that differ between two registrations of a service instance.

    At most `EDITS_MAX` are returned. A new version is not reported again as a changed metadata key,
    or as changed tags if no other tag changed.
    """
    before, after = service_values(old), service_values(new)
    versions = before[VERSION], after[VERSION]
    if versions[0] != versions[1]:
        for field in (*before, *after):
            if field.startswith("meta ") and (before.get(field, ""), after.get(field, "")) == (
                versions
            ):
                before[field] = after[field] = ""
    kept = set(old.tags) & set(new.tags)
    removed, added = ([tag for tag in one.tags if tag not in kept] for one in (old, new))
    if _is_only_version(removed, *versions) and _is_only_version(added, *versions[::-1]):
        before[TAGS] = after[TAGS] = ""
    elif max(len(before[TAGS]), len(after[TAGS])) > LETTERS_MAX:
        # Truncating the full lists could cut off the tags that changed.
        before[TAGS], after[TAGS] = (", ".join([*tags, "…"]) for tags in (removed, added))
    return _differences(before, after)


def node_edits(old: NodeRecord, new: NodeRecord) -> tuple[Edit, ...]:
    """Return up to `EDITS_MAX` changes to a node's address and metadata."""
    before, after = (
        {"address": node.address, **_prefixed("meta", node.meta)} for node in (old, new)
    )
    return _differences(before, after)


def check_edits(old: CheckRecord, new: CheckRecord) -> tuple[Edit, ...]:
    """Return the changes to a check's type, interval and timeout."""
    if old.type == new.type and old.interval == new.interval and old.timeout == new.timeout:
        return ()
    before, after = (
        {"check type": check.type, "check interval": check.interval, "check timeout": check.timeout}
        for check in (old, new)
    )
    return _differences(before, after)


def policy_edit(name: str, old: RoutingRecord | None, new: RoutingRecord | None) -> Edit:
    """Return the change to the routing policy `name`. A missing policy has an empty value."""
    before, after = ([] if policy is None else _policy_parts(policy) for policy in (old, new))
    return _parts_edit(f"routing policy {name}" if "." in name else "routing policy", before, after)


def query_edit(name: str, old: QueryRecord | None, new: QueryRecord | None) -> Edit:
    """Return the change to the prepared query `name`. A missing query has an empty value."""
    before, after = ([] if query is None else _query_parts(query) for query in (old, new))
    return _parts_edit(f"prepared query {name}", before, after)


def _parts_edit(label: str, before: list[str], after: list[str]) -> Edit:
    if before and after and max(len(", ".join(parts)) for parts in (before, after)) > LETTERS_MAX:
        # Truncating the full lists could cut off the parts that changed.
        same = set(before) & set(after)
        before, after = (
            [*(one for one in each if one not in same), "…"] for each in (before, after)
        )
    return Edit(*map(shorten, (label, ", ".join(before), ", ".join(after))))


def _policy_parts(policy: RoutingRecord) -> list[str]:
    """Return a routing policy's settings in the words of the flags of `svcmesh routing set`."""
    has_weights = len(policy.targets) > 1
    parts = [f"{name}={weight}" if has_weights else name for name, weight in policy.targets]
    if not has_weights:
        parts = [f"target {name}" for name in parts if name != policy.id]
    parts += [f"failover {name}" for name in policy.failover]
    optional = {
        f"nearest {policy.nearest_n}": policy.nearest_n,
        f"min-healthy {policy.min_healthy}": policy.min_healthy > 1,
        f"prefer {policy.prefer}": policy.prefer,
        "fail-open": policy.fails_open,
        "weighted": policy.is_weighted,
    }
    return [*parts, *(text for text, is_set in optional.items() if is_set)] or ["defaults"]


def _query_parts(query: QueryRecord) -> list[str]:
    """Return the settings that decide a prepared query's result. The token's value is omitted."""
    optional = {
        "token": query.token,
        f"template {query.template_regexp or query.template_type}": query.template_type,
        f"nearest {query.nearest_n}": query.nearest_n,
        f"near {query.near}": query.near,
        f"ttl {query.dns_ttl}": query.dns_ttl,
        "only passing": query.only_passing,
    }
    return [
        f"service {query.service}",
        *(text for text, is_set in optional.items() if is_set),
        *(f"tag {tag}" for tag in query.tags or ()),
        *(f"failover {name}" for name in query.datacenters or ()),
        *(f"ignore {check}" for check in query.ignored_checks or ()),
        *(f"node meta {key}={value}" for key, value in query.node_meta or ()),
        *(f"meta {key}={value}" for key, value in query.service_meta or ()),
    ]


def merge_edits(earlier: Iterable[Edit], later: Iterable[Edit]) -> tuple[Edit, ...]:
    """Combine two consecutive changes into one, from the first old to the last new values."""
    merged = {edit.field: edit for edit in earlier}
    for edit in later:
        merged[edit.field] = edit._replace(old=merged.get(edit.field, edit).old)
    return tuple(edit for edit in merged.values() if edit.old != edit.new)[:EDITS_MAX]


def shorten(text: str) -> str:
    """Truncate a value to `LETTERS_MAX` characters."""
    return text if len(text) <= LETTERS_MAX else f"{text[: LETTERS_MAX - 1]}…"


def _is_only_version(tags: Iterable[str], version: str, other: str) -> bool:
    """Return whether every tag ends with `version`, which must be set and differ from `other`.

    Return True if there are no tags.
    """
    return all(version and version != other and tag.endswith(version) for tag in tags)


def _prefixed(prefix: str, values: Mapping[str, str]) -> dict[str, str]:
    return {f"{prefix} {name}": value for name, value in values.items()}


def _differences(before: Mapping[str, str], after: Mapping[str, str]) -> tuple[Edit, ...]:
    found = (
        Edit(field, before.get(field, ""), after.get(field, "")) for field in {**before, **after}
    )
    return tuple(Edit(*map(shorten, edit)) for edit in found if edit.old != edit.new)[:EDITS_MAX]
