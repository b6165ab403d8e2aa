"""A Eureka registry whose catalog has other agents."""

from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, Kind, NodeId, NodeRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.integrations.eureka.instances import definition
from svcmesh.integrations.eureka.registry import CHANGES_S, InstanceRegistry
from svcmesh.lib.disk.data_dir import DataDir
from tests.svcmesh.integrations.eureka.story import WEB, Shown
from tests.svcmesh.services.world import local_state

LEASE_S = 2 * int(CHANGES_S)
INSTANCE = replace(WEB, lease_s=LEASE_S)
RECORD = definition("WEB", INSTANCE).record


class Cluster:
    """One agent's registry, and the other agents `a` and `b` in its catalog."""

    def __init__(self):
        published = Shown()
        self.view = published.view
        self.registry = InstanceRegistry(self.view, local_state(DataDir(None), published))
        for name in "ab":
            self.set_alive(name, True)
            node = NodeRecord(name, "10.0.0.2", "", {"lan_ipv6": "2001:db8::2"})
            self._apply(name, Kind.NODE, "", node)

    def _apply(self, name, kind, record_id, record):
        self.view.apply(RecordChanged(OwnNode(NodeId(name)), kind, record_id, None, record))

    def set_alive(self, name, is_alive):
        self.view.apply(NodeBound(NodeId(name), name, is_alive=is_alive))

    def put(self, name, record):
        kind = Kind.CHECK if isinstance(record, CheckRecord) else Kind.SERVICE
        self._apply(name, kind, record.id, record)

    def register(self, name, **fields):
        self.put(name, definition("WEB", replace(INSTANCE, **fields)).record)

    def cancel(self, name):
        self._apply(name, Kind.SERVICE, RECORD.id, None)


def failing(check_id):
    return CheckRecord(id=check_id, name="check", status="critical", service_id=RECORD.id)
