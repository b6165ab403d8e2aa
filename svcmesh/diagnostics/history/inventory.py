"""A compact catalog inventory: the nodes, and each service's instance counts by version.

Comparing two inventories gives the net change, even across a period when the agent was down. This
module does no I/O.
"""

from collections.abc import Generator, Iterable, Mapping
from typing import Final

import msgspec

from svcmesh.catalog.view.change_log import Change, ChangeKind
from svcmesh.catalog.view.versions import version_of
from svcmesh.catalog.view.view import CatalogView

_NODE, _SERVICE = "n ", "s "
_PRESENT: Final = "1"

_write: Final = msgspec.json.Encoder(order="sorted").encode
_read: Final = msgspec.json.Decoder(dict[str, int]).decode

Tallies = Mapping[str, str]
"""An inventory. Keys are `n NODE` or `s SERVICE`; a service's value is JSON counts by version."""


def count(view: CatalogView) -> Generator[None, None, Tallies]:
    """Take an inventory of the current catalog, yielding to the event loop after each node."""
    versions: dict[str, dict[str, int]] = {}
    found: dict[str, str] = {}
    for node in view.nodes():
        if node.is_shown:
            found[_NODE + node.name] = _PRESENT
            for row in node.services.values():
                of_service = versions.setdefault(row.record.name, {})
                version = version_of(row.record)
                of_service[version] = of_service.get(version, 0) + 1
        yield
    for name, counted in versions.items():
        found[_SERVICE + name] = _write(counted).decode()
    return found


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
        for key in sorted({*old, *new})
        if old.get(key) != new.get(key)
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
