"""Which services' watchers a mesh change notifies."""

from collections.abc import Callable, Iterable
from typing import Any

import pytest

from svcmesh.lib.loop.watches import Watch, WatchRegistry
from svcmesh.mesh.affected import AffectedServices
from svcmesh.mesh.records import ConfigEntry, Intention, Key, Record
from svcmesh.mesh.table import MeshTable

WEB, ALL = Intention("1", "api", "web", "allow"), Intention("2", "api", "*", "deny")


class Known:
    """A fake `MeshState` whose table a test can change."""

    def __init__(self, *records: Record) -> None:
        self.table = MeshTable((1, 1), records)
        self._watches: WatchRegistry[str] = WatchRegistry()

    def watch(self, on_change: Callable[[], None]) -> Watch[Any]:
        return self._watches.add(("",), on_change)

    def change(self, written: Iterable[Record] = (), gone: Iterable[Key] = ()) -> None:
        self.table.change((self.table.index + 1, 1), written, gone)
        self._watches.fire(("",))

    def restore(self) -> None:
        self.table = MeshTable((9, 9))
        self._watches.fire(("",))


@pytest.mark.parametrize(
    ("change", "woken"),
    [
        (lambda it: it.change([Intention("1", "api", "web", "deny")]), {"web"}),
        (lambda it: it.change([Intention("1", "api", "db", "allow")]), {"web", "db"}),
        (lambda it: it.change(gone=[("intention", "1")]), {"web"}),
        (lambda it: it.change([Intention("3", "api", "other", "deny")]), set()),
        (lambda it: it.change(gone=[("intention", "2")]), {"web", "db"}),
        (lambda it: it.change([ConfigEntry("service-defaults", "db", {})]), {"web", "db"}),
        (lambda it: it.change([Intention("3", "api", "DB", "deny")]), {"db"}),
        (Known.restore, {"web", "db"}),
    ],
)
def test_only_affected_services_are_notified(
    change: Callable[[Known], None], woken: set[str]
) -> None:
    known, found = Known(WEB, ALL), list[str]()
    concerns = AffectedServices(known)
    for service in ("web", "db"):
        concerns.watch(service, lambda it=service: found.append(it))
    change(known)
    assert (len(found), {*found}) == (len(woken), woken)
