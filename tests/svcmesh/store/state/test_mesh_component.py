"""Service mesh records in the state machine."""

import msgpack
import pytest

from svcmesh.mesh.records import ConfigEntry, Intention, pack_records
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import MeshChange
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.mesh_component import MESH_KEY, MeshComponent


class Log:
    def __init__(self) -> None:
        self.store, self.index = StoreState(), 0

    def change(self, *written, gone=(), seen=()):
        self.index += 1
        body = [pack_records([*written]), [*gone], [*seen]]
        command = encode_command(MeshChange(*body), wall_ms=self.index)
        return self.store.apply(self.index, command)

    @property
    def part(self) -> MeshComponent:
        return self.store.part(MeshComponent)


WEB = Intention("1", "web", "db", "allow")


def test_write_with_a_stale_index_is_not_applied():
    log = Log()
    assert log.change(WEB, seen=[["intention", "1", 0]]) == ["ok", 1]
    assert log.change(WEB, seen=[["intention", "1", 0]]) == ["ok", 0]
    assert log.change(WEB, seen=[["intention", "1", 1]]) == ["ok", 3]
    (found,) = log.part.table.intentions()
    assert (found.create_index, found.modify_index) == (1, 3)


def test_duplicate_intention_is_rejected():
    log = Log()
    log.change(WEB)
    other = Intention("2", "web", "db", "deny")
    status, why = log.change(other, ConfigEntry("service-defaults", "web"))
    assert status == "error"
    assert why.startswith("duplicate intention found: ALLOW default/web => default/db")
    assert log.part.table.entries("service-defaults") == []
    assert log.change(other, gone=[["intention", "1"]]) == ["ok", 3]


def test_snapshot_has_mesh_records_only_after_the_first_change():
    log = Log()
    assert log.part.snapshot_header() == {}
    log.change(WEB)
    head, copy = log.part.snapshot_header(), Log().part
    copy.check_untrusted(head)
    copy.restore(head)
    assert copy.table.revision == log.part.table.revision
    assert copy.table.intentions() == log.part.table.intentions()


@pytest.mark.parametrize("packed", [b"", b"x", 7, msgpack.packb([1, 2, b"x"])])
def test_corrupt_mesh_snapshot_is_rejected(packed):
    with pytest.raises((ValueError, TypeError)):
        MeshComponent.check_untrusted({MESH_KEY: packed})
