"""Readers see a writer's changes in the writer's order.

A workload makes several requests on one agent. Meanwhile the other clients may give only answers
that the writer gave too, except until the rest of a batch has arrived, or a gap has been fetched.
"""

from collections import Counter

import pytest

from svcmesh.catalog.replica.budget import limits
from tests.simulation.kernel.network import UDP
from tests.simulation.scenarios.write_loops import Loop, external, own, start, sync_job

pytestmark = pytest.mark.slow

STEP_S = 0.01
FOREIGN_S_MAX = 0.05
"""How long a reader may give an answer that the writer never gave."""


def instance(number, **fields):
    check = {"TTL": "1h", "Status": "passing"}
    return own(80, "db", ID=f"db{number}", Address=f"10.8.0.{number}", Check=check, **fields)


def external_instance(node, number, status="passing"):
    path, body = external(80, "db", Tags=["primary"])
    check = {"Name": "db", "ServiceID": "db", "Status": status}
    return path, body | {"Node": node, "Address": f"10.8.0.{number}", "Check": check}


def deregister(number):
    return (f"agent/service/deregister/db{number}",)


def deregister_node(node):
    return "catalog/deregister", {"Node": node}


PRIMARY = {"Tags": ["primary"]}
WORKLOADS = {
    "replace an instance": ([instance(1, **PRIMARY)], [instance(2, **PRIMARY), deregister(1)]),
    "replace an instance after another change": (
        [],
        [own(80, "other"), instance(3, **PRIMARY), deregister(2)],
    ),
    "move a tag": ([instance(4)], [instance(4, **PRIMARY), instance(3)]),
    "move a tag without an overlap": ([], [instance(4), instance(3, **PRIMARY)]),
    "replace an external instance": (
        [deregister(3), external_instance("a", 5)],
        [external_instance("b", 6), deregister_node("a")],
    ),
    "move an external instance with its check": (
        [external_instance("b", 6, "critical")],
        [external_instance("b", 7), external(80, "other")],
    ),
}
"""The requests that prepare each workload, and its own. Each continues from the one before."""


def answer(node):
    return sorted(node.dns("primary.db.service", "A").values)


def foreign_answers(cluster, writer, readers, requests, *, lossy_links):
    """Make the requests, and return the answers that the writer never gave and that lasted.

    The datagrams that `lossy_links` carry during the first request are lost.
    """
    written, seconds = [answer(writer)], Counter()

    def observe():
        """Return whether the readers have caught up."""
        cluster.advance(STEP_S)
        written.append(answer(writer))
        answers = {reader.name: answer(reader) for reader in readers}
        seconds.update(
            {(name, *one): STEP_S for name, one in answers.items() if one not in written}
        )
        return all(one == written[-1] for one in answers.values())

    for link in lossy_links:
        cluster.drop(*link, UDP)
    for request in requests:
        pending = writer.begin("PUT", *request)
        observe()
        observe()
        cluster.heal()
    assert pending.wait().status == 200
    assert any(observe() for _ in range(3000)), "the readers do not catch up"
    return {key: round(value, 2) for key, value in seconds.items() if value > FOREIGN_S_MAX}


@pytest.mark.parametrize(
    ("way", "loss", "has_sync_job"),
    [
        ("direct", "none", True),
        ("direct", "writer", True),
        ("direct", "readers", False),
        ("tree", "none", True),
        ("tree", "writer", False),
        ("tree", "readers", False),
        ("hubs", "none", True),
        ("hubs", "readers", False),
    ],
)
def test_answer_that_the_writer_never_gave_does_not_last(
    cluster, monkeypatch, way, loss, has_sync_job
):
    # With these limits, a small job stands for one with thousands of instances.
    monkeypatch.setattr(limits, "BURST_BYTES", 10_000)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 0)
    monkeypatch.setattr(limits, "BYTES_PER_S", 2000)
    _, writer, *readers = nodes = start(cluster, monkeypatch, way)
    if has_sync_job:
        writer.put(*external(1))
        Loop(writer, lambda number: sync_job(1 + number % 10), 0.5)
    lossy_links = {
        "none": [],
        "writer": [(writer, node) for node in nodes],
        "readers": [(node, reader) for node in nodes for reader in readers],
    }[loss]

    violations = {}
    for name, (preparation, requests) in WORKLOADS.items():
        for request in preparation:
            writer.put(*request)
        cluster.wait_until(lambda: all(answer(one) == answer(writer) for one in readers))
        cluster.advance(1.5)
        if found := foreign_answers(cluster, writer, readers, requests, lossy_links=lossy_links):
            violations[name] = found
    assert violations == {}
