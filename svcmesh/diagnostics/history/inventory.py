"""What there is, in a few words: of each service how many instances by version, and each node.

Changes of it say what is different now, whatever has happened in between, and also after a time in
which nobody looked. No I/O.
"""

from collections.abc import Generator, Iterable, Mapping
from typing import Final

import msgspec

from svcmesh.catalog.view.change_log import Change, ChangeKind
from svcmesh.catalog.view.versions import version_of
from svcmesh.catalog.view.view import CatalogView

_NODE, _SERVICE = "n ", "s "
_HERE: Final = "1"

_write: Final = msgspec.json.Encoder(order="sorted").encode
_read: Final = msgspec.json.Decoder(dict[str, int]).decode

Tallies = Mapping[str, str]
"""By a letter and a name."""


def count(view: CatalogView) -> Generator[None, None, Tallies]:
    """Count what is there now, in short steps."""
    versions: dict[str, dict[str, int]] = {}
    found: dict[str, str] = {}
    for node in view.nodes():
        if node.is_shown:
            found[_NODE + node.name] = _HERE
            for row in node.services.values():
                of_service = versions.setdefault(row.record.name, {})
                version = version_of(row.record)
                of_service[version] = of_service.get(version, 0) + 1
        yield
    for name, counted in versions.items():
        found[_SERVICE + name] = _write(counted).decode()
    return found


def changes_between(
    old: Tallies, new: Tallies, *, at_utc: float, was_there: bool = False
) -> list[Change]:
    """What is different, by name; `was_there`: it came to be so while the agent was away."""
    return [
        Change(
            at_utc,
            ChangeKind.TALLY,
            node=key[2:] if key.startswith(_NODE) else "",
            service=key[2:] if key.startswith(_SERVICE) else "",
            old=old.get(key, ""),
            new=new.get(key, ""),
            is_news=False,
            was_there=was_there,
        )
        for key in sorted({*old, *new})
        if old.get(key) != new.get(key)
    ]


def applied(tallies: Tallies, changes: Iterable[Change]) -> Tallies:
    """What there was after these changes."""
    found = dict(tallies)
    for one in changes:
        if one.what is ChangeKind.TALLY:
            key = _SERVICE + one.service if one.service else _NODE + one.node
            found.pop(key, None)
            if one.new:
                found[key] = one.new
    return found


def versions_in(tally: str) -> dict[str, int]:
    """How many instances a service had of each version; an empty one: it does not say."""
    try:
        return _read(tally) if tally else {}
    except msgspec.MsgspecError:
        return {}
