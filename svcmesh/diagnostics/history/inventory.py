"""A compact catalog inventory: the nodes, and each service's instance counts by version.

Comparing two inventories gives the net change, even across a period when the agent was down. This
module does no I/O.
"""

from collections.abc import Generator, Iterable, Mapping
from typing import Final

import msgspec

from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.history.versions import version_of
from svcmesh.catalog.view.topics import service_topic
from svcmesh.catalog.view.view import CatalogView

_NODE, _SERVICE = "n ", "s "
_PRESENT: Final = "1"

_write: Final = msgspec.json.Encoder(order="sorted").encode
_read: Final = msgspec.json.Decoder(dict[str, int]).decode

Tallies = Mapping[str, str]
"""An inventory. Keys are `n NODE` or `s SERVICE`; a service's value is JSON counts by version."""


def count(
    view: CatalogView, previous: Tallies, *, previous_index: int
) -> Generator[None, None, Tallies]:
    """Take an inventory of the current catalog, yielding often to the event loop.

    `previous` is the inventory at catalog index `previous_index`. Services that have not changed
    since then are not counted again.
    """
    found = {_NODE + node.name: _PRESENT for node in view.nodes()}
    for name in view.service_tags():
        key = _SERVICE + name
        if key in previous and view.topic_index([service_topic(name)]) <= previous_index:
            found[key] = previous[key]
        elif versions := (yield from _count_versions(view, name)):
            found[key] = _write(versions).decode()
        yield
    return found


def _count_versions(view: CatalogView, name: str) -> Generator[None, None, dict[str, int]]:
    """Return a service's instance counts by version. `name` is case-sensitive.

    Call this with `yield from`. It yields after each instance, so that the event loop can run.
    """
    versions: dict[str, int] = {}
    for row in [*view.service_rows(name)]:
        if row.record.name == name:
            version = version_of(row.record)
            versions[version] = versions.get(version, 0) + 1
        yield
    return versions


def changes_between(
    old: Tallies, new: Tallies, *, at_utc: float, was_created: bool = False
) -> list[Change]:
    """Return a `TALLY` change for each node or service that differs between two inventories.

    `was_created` marks the changes as having happened while the agent was down.
    """
    return [
        Change(
            at_utc,
            ChangeKind.TALLY,
            node=key[2:] if key.startswith(_NODE) else "",
            service=key[2:] if key.startswith(_SERVICE) else "",
            old=old.get(key, ""),
            new=new.get(key, ""),
            is_new=False,
            was_present=was_created,
        )
        for key in sorted({key for key, _ in old.items() ^ new.items()})
    ]


def apply_changes(tallies: Tallies, changes: Iterable[Change]) -> Tallies:
    """Return a copy of the inventory with the `TALLY` changes among `changes` applied."""
    found = dict(tallies)
    for change in changes:
        if change.what is ChangeKind.TALLY:
            key = _SERVICE + change.service if change.service else _NODE + change.node
            found.pop(key, None)
            if change.new:
                found[key] = change.new
    return found


def versions_in(tally: str) -> dict[str, int]:
    """Decode a service's inventory value into instance counts by version; empty if invalid.

    Instances without a version are counted under the empty string.
    """
    try:
        return _read(tally) if tally else {}
    except msgspec.MsgspecError:
        return {}
