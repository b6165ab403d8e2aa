"""docs/limits.md: short-lived hosts do not use up the limit on writers of external records."""

import pytest

from svcmesh.catalog import admission
from svcmesh.catalog.replica.external.store import ExternalStore
from tests.simulation.model.records import KINDS


@pytest.fixture
def writers(monkeypatch):
    """The agent runs that write external records. Only the first may be a client's."""
    origins, write = set(), ExternalStore.write

    def record_write(store, origin, *args, **kwargs):
        origins.add(origin)
        write(store, origin, *args, **kwargs)

    monkeypatch.setattr(ExternalStore, "write", record_write)
    monkeypatch.setattr(admission, "CLIENT_WRITERS_MAX", 1)
    return origins


def test_further_clients_write_through_the_leader_unless_there_is_none(cluster, writers):
    s1, c1, c2 = cluster.start("s1 c1 c2", secure=True)
    external = KINDS["external"]
    assert external.write(s1, "first", 80).status == 200
    cluster.advance(1)

    for kind in (external, KINDS["query"], KINDS["policy"]):
        assert kind.write(c1, "a", 80).status == 200
        cluster.advance(1)
        assert kind.write(c2, "a", 81).status == 200
        cluster.advance(1)
        assert kind.read(c1, "a") == 81
        assert kind.delete(c2, "a").status == 200
        cluster.advance(1)
        assert kind.read(c1, "a") is None
    node = {"Node": {"Verb": "set", "Node": {"Node": "in-txn", "Address": "10.9.9.9"}}}
    c1.put("txn", [node])
    assert c1.http("PUT", "node/deregister/external-first?service=external-first").status == 200
    assert external.read(s1, "first") is None
    assert len(writers) == 1

    s1.power_off()
    cluster.advance(30)
    assert external.write(c1, "b", 80).status == 200
    cluster.wait_until(lambda: external.read(c2, "b") == 80)
    assert len(writers) == 2
