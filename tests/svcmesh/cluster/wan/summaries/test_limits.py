"""Both sides of each size limit of the service summaries."""

import pytest

from svcmesh.cluster.wan.summaries.codec import Position, Want
from svcmesh.cluster.wan.summaries.machine import GONE_MAX, SummariesConfig
from svcmesh.cluster.wan.summaries.table import NAME_BYTES_MAX
from tests.svcmesh.cluster.wan.summaries.servers import Counts, Server, changes_message


def test_service_whose_name_no_receiver_would_accept_is_omitted():
    longest = "x" * NAME_BYTES_MAX
    server = Server(Counts(**{longest: 1, f"{longest}x": 1}))
    server.run(1)
    assert server.known("dc1") == {longest: 1}


def test_full_summary_still_updates_its_services():
    server = Server(Counts(web=1), config=SummariesConfig(services_max=1))
    server.run(1)
    for name in "web", "db":
        server.set(name, 2)
    server.run(1)
    assert server.known("dc1") == {"web": 2}


@pytest.mark.parametrize(
    ("staying", "gone", "generations"),
    [(0, GONE_MAX, 1), (0, GONE_MAX + 1, 2), (GONE_MAX + 1, GONE_MAX + 1, 1)],
)
def test_tombstones_are_dropped_once_they_are_many_and_outnumber_the_services(
    staying, gone, generations
):
    server = Server(Counts(**{f"s{n}": 1 for n in range(staying + gone)}))
    server.run(2)
    for n in range(gone):
        server.set(f"s{n}", 0)
    server.run(2)
    server.set("web", 1)
    server.run(2)
    assert server.machine.metrics["generations"] == generations


def test_received_generation_holds_at_most_twice_the_service_limit():
    server = Server(config=SummariesConfig(services_max=1))
    server.receive(changes_message(0, 2, "a", "b"))
    server.receive(changes_message(2, 3, "c"))
    assert list(server.known()) == ["a", "b"]
    server.receive(changes_message(0, 1, "c", generation=6))
    assert list(server.known()) == ["c"]


@pytest.mark.parametrize(("entries_max", "shown"), [(3, ["old"]), (4, ["a", "b"])])
def test_total_limit_counts_all_datacenters_and_incomplete_generations(entries_max, shown):
    server = Server(Counts(web=1), config=SummariesConfig(entries_max=entries_max))
    server.run(1)
    server.receive(changes_message(0, 1, "old"))
    server.receive(changes_message(0, 1, "a", generation=6, latest=2))
    server.receive(changes_message(1, 2, "b", generation=6))
    assert list(server.known()) == shown


def test_datacenter_beyond_the_limit_has_no_summary():
    server = Server(config=SummariesConfig(datacenters_max=1))
    server.receive(changes_message(0, 1, "web"))
    assert server.known() == {}


@pytest.mark.parametrize(
    ("limits", "pages"), [({}, [2, 2]), ({"page_bytes": 1}, [1, 1]), ({"reply_bytes": 1}, [1])]
)
def test_reply_is_limited_per_datacenter_and_in_total(limits, pages):
    server = Server(Counts(web=1, db=1), config=SummariesConfig(**limits))
    server.run(1)
    server.receive(changes_message(0, 2, "a", "b"))
    replies = server.receive(
        Want(tuple(Position(name, 0, 0) for name in ("unknown", "dc1", "dc2")))
    )
    assert [(len(page.changes), page.latest) for _, page in replies] == [
        (size, 2) for size in pages
    ]
