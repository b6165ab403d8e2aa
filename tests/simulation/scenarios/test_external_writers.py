"""limits.md: short-lived hosts do not use up the limit on writers of external records."""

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
        return write(store, origin, *args, **kwargs)

    monkeypatch.setattr(ExternalStore, "write", record_write)
    monkeypatch.setattr(admission, "CLIENT_WRITERS_MAX", 1)
    return origins


@pytest.mark.slow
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


@pytest.mark.parametrize(("verb", "addresses"), [("cas", ["10.9.9.2"]), ("delete-cas", [])])
def test_further_client_accepts_check_and_set_with_its_own_index(cluster, writers, verb, addresses):
    s1, c1 = cluster.start("s1 c1")

    def node_operation(verb, address, index):
        node = {"Node": "db", "Address": address, "ModifyIndex": index}
        return [{"Node": {"Verb": verb, "Node": node}}]

    assert KINDS["external"].write(s1, "first", 80).status == 200
    cluster.advance(1)
    # These operations compare no index of the client, so the leader still writes them.
    c1.put("txn", node_operation("cas", "10.9.9.0", 0))
    c1.put("txn", node_operation("set", "10.9.9.1", 7))
    cluster.advance(1)
    assert len(writers) == 1

    index = c1.get("catalog/node/db")["Node"]["ModifyIndex"]
    assert c1.http("PUT", "txn", node_operation(verb, "10.9.9.2", index + 1)).status == 409
    key_operation = {"KV": {"Verb": "delete", "Key": "probes/db"}}
    c1.put("txn", [key_operation, *node_operation(verb, "10.9.9.2", index)])
    cluster.advance(1)
    assert [n["Address"] for n in s1.get("catalog/nodes") if n["Node"] == "db"] == addresses
