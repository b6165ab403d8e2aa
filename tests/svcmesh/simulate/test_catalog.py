"""Catalog replication on simulated members."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from svcmesh.catalog.records import Body, ServiceRecord
from svcmesh.catalog.replica.codec import encode_envelope
from svcmesh.catalog.replica.node_records import NodeRecordStore
from svcmesh.errors import ConfigError
from svcmesh.simulate.checkers.catalog import check
from svcmesh.simulate.network import Link
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.propagation import PropagationTracker
from svcmesh.simulate.replicas import SimulatedCatalog, SimulatedReplica, node_id
from svcmesh.simulate.results import summarize, to_json
from svcmesh.simulate.runner import run
from svcmesh.simulate.scenario import (
    Action,
    CatalogWrite,
    Expectations,
    Fault,
    Scenario,
    Start,
    Write,
)
from svcmesh.simulate.scenario_files import parse
from svcmesh.simulate.views import Views
from tests.svcmesh.catalog.replica.replicas import decode_envelope_untrusted

WRITES = (
    CatalogWrite(do=Write.REGISTER, at_s=1.0, members=3, services=4),
    CatalogWrite(do=Write.CHANGE, at_s=3.0, within_s=1.0, members=3, services=2),
    CatalogWrite(do=Write.DEREGISTER, at_s=5.0, members=1, services=4),
)
SCENARIO = Scenario(
    name="catalog",
    members=8,
    duration_s=12,
    writes=WRITES,
    expect=Expectations(catalog_within_s=5.0),
)


def pool_of(count: int) -> tuple[SimulatedPool, SimulatedCatalog]:
    pool, views = SimulatedPool(seed=1), Views()
    catalog = SimulatedCatalog(pool, spread=PropagationTracker(pool.clock, views=views))
    members = pool.add_stopped(count)
    for member in members:
        views.note_started(views.add(member))
    pool.start_known(members)
    catalog.know_each_other()
    return pool, catalog


def services(records: dict[object, Body]) -> set[str]:
    return {body.id for body in records.values() if isinstance(body, ServiceRecord)}


@pytest.mark.parametrize("start", Start)
def test_every_change_reaches_every_agent(start: Start) -> None:
    done = run(replace(SCENARIO, start=start), 1)
    assert done.violations == ()
    assert done.catalog is not None
    assert len(done.catalog.took_s) == 3 * 4 + 3 * 2 + 4
    summary = summarize([done]).catalog
    assert summary is not None
    assert summary.missed == 0
    assert summary.packets_per_member > 0


def test_lost_rumors_are_repaired() -> None:
    done = run(replace(SCENARIO, link=Link(loss=0.3), duration_s=30), 1)
    assert done.catalog is not None
    assert done.catalog.agreed_at is not None
    assert None not in done.catalog.took_s


def read_from_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    receive = SimulatedReplica.receive
    monkeypatch.setattr(
        SimulatedReplica,
        "receive",
        lambda replica, envelope: receive(
            replica, decode_envelope_untrusted(encode_envelope(envelope), bytes_max=1 << 20)
        ),
    )


def share_no_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "svcmesh.simulate.replicas.SharedStore",
        lambda *args, steps, **more: NodeRecordStore(*args, **more),
    )


def treat_all_slots_as_bursts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("svcmesh.simulate.bursts.BURST_MIN", 1)


LARGE = replace(SCENARIO, members=70, start=Start.FIXED, link=Link(loss=0.2), duration_s=9)


@pytest.fixture(scope="module")
def usual_result() -> object:
    return to_json([run(LARGE, 1)])


@pytest.mark.slow
@pytest.mark.parametrize("change", [read_from_bytes, share_no_logs, treat_all_slots_as_bursts])
def test_optimizations_do_not_change_results(
    monkeypatch: pytest.MonkeyPatch,
    change: Callable[[pytest.MonkeyPatch], None],
    usual_result: object,
) -> None:
    change(monkeypatch)
    assert to_json([run(LARGE, 1)]) == usual_result


def test_restarted_host_recovers_all_services() -> None:
    pool, catalog = pool_of(4)
    one, other = (catalog.replicas[name] for name in ("n1", "n2"))
    one.register(2)
    other.register(1)
    pool.run_for(1.0)
    one.member.crash()
    one.member.restart()
    pool.run_for(20.0)
    for host in catalog.running():
        assert services(host.replica.records(node_id("n1"))) == {"n1-service-1", "n1-service-2"}
        assert services(host.replica.records(node_id("n2"))) == {"n2-service-1"}


def test_members_share_one_copy_of_a_record() -> None:
    pool, catalog = pool_of(5)
    catalog.replicas["n1"].register(1)
    pool.run_for(1.0)
    copies = {
        id(body)
        for name in ("n2", "n3", "n4", "n5")
        for body in catalog.replicas[name].replica.records(node_id("n1")).values()
    }
    assert len(copies) == 1


def test_paused_agent_is_reported_as_missing_the_change() -> None:
    pause = Fault(do=Action.PAUSE, members=("n8",))
    writes = (CatalogWrite(do=Write.REGISTER, at_s=1.0, members=("n1",)),)
    done = run(replace(SCENARIO, faults=(pause,), writes=writes), 1)
    assert done.catalog is not None
    assert done.catalog.took_s == (None,)
    assert done.catalog.agreed_at is None
    assert len(done.violations) == 2


def test_replicas_agreeing_on_wrong_records_is_a_violation() -> None:
    pool, catalog = pool_of(3)
    catalog.replicas["n1"].register(1)
    pool.run_for(1.0)
    assert check(catalog, 5.0) == []
    catalog.replicas["n1"].services.clear()
    assert check(catalog, 5.0) == [
        "the catalog replicas agree but do not match the registered services"
    ]


def test_results_omit_the_catalog_without_writes() -> None:
    scenario = replace(SCENARIO, writes=(), expect=Expectations(), duration_s=1)
    assert "catalog" not in str(to_json([run(scenario, 1)])).replace("'name': 'catalog'", "")


def test_catalog_writes_are_parsed() -> None:
    table = {"do": "register", "at_s": 1, "members": 3, "services": 4}
    assert parse({"catalog": [table]}, name="x").writes == WRITES[:1]


@pytest.mark.parametrize(
    ("table", "message"),
    [
        (
            {"catalog": [{"do": "forget"}]},
            "catalog 1: do: expected one of register, change, deregister",
        ),
        ({"catalog": [{"do": "change", "services": 0}]}, "services must be at least 1"),
        ({"expect": {"catalog_within_s": 1}}, "nothing is written"),
        ({"start": "fixed", "fault": [{"do": "crash"}]}, "which disables gossip"),
    ],
)
def test_invalid_catalog_scenario_is_rejected(table: object, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        parse(table, name="x")
