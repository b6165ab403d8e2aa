"""Limits, persistence and reporting of the lookup statistics, in virtual time."""

import zlib
from asyncio import get_running_loop, sleep
from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dnsserver.wire.records import NXDOMAIN
from svcmesh.diagnostics.lookups import collector, stats
from svcmesh.diagnostics.lookups.collector import LookupCollector, ReportsFullError
from svcmesh.diagnostics.lookups.counts import KEYS_MAX
from svcmesh.diagnostics.lookups.messages import LookupReport
from svcmesh.diagnostics.lookups.table import RETENTION_S, Result, Snapshot
from svcmesh.errors import DecodeError
from tests.svcmesh.diagnostics.lookups.cluster import (
    START_UTC,
    Cluster,
    Node,
    deregister,
    in_cluster,
    register,
)


def address(number: int) -> str:
    return f"10.{number // 250}.{number % 250}.7"


def flood(node: Node, first: int, count: int) -> None:
    for number in range(first, first + count):
        node.dns(f"{number * 2654435761:x}.service", NXDOMAIN)


def now_utc() -> float:
    return START_UTC + get_running_loop().time()


# -- limits ---------------------------------------------------------------------------------------


@in_cluster
async def test_flood_of_random_names_displaces_no_real_client(cluster: Cluster) -> None:
    node = cluster.server
    register(cluster.catalog, "retired")
    node.dns("retired.service")
    await sleep(1)
    deregister(cluster.catalog, "retired")
    flood(node, 0, 2 * KEYS_MAX)
    node.dns("db.service")
    node.dns("replica.db.service", NXDOMAIN)
    node.dns("retired.service", NXDOMAIN)
    node.http("/v1/health/service/legacy")
    await sleep(1)
    rows = await cluster.rows()
    assert len(rows) == 256 + 4
    assert [rows[name].count for name in ("db", "replica.db", "retired", "legacy")] == [1, 1, 2, 1]
    assert (await cluster.statistics()).known_since_utc == START_UTC


@in_cluster
async def test_flood_of_random_tags_displaces_no_real_client(cluster: Cluster) -> None:
    cluster.server.dns("legacy.service")
    for second in range(5):
        for number in range(400):
            cluster.server.dns(f"t{second}-{number}.db.service", NXDOMAIN)
        await sleep(1)
    assert "legacy" in await cluster.rows()


@in_cluster
async def test_former_tag_is_still_counted_during_a_flood(cluster: Cluster) -> None:
    node = cluster.server
    node.dns("former.db.service")
    await sleep(1)
    flood(node, 0, 300)
    node.dns("former.db.service", NXDOMAIN)
    await sleep(1)
    assert (await cluster.rows())["former.db"].count == 2


@in_cluster
async def test_dropping_a_row_of_a_registered_service_moves_known_since(cluster: Cluster) -> None:
    cluster.client.dns("legacy.service")
    await sleep(100)
    for number in range(1023):
        cluster.client.dns("db.service", client=address(number))
    await sleep(100)
    assert (await cluster.unused(), (await cluster.statistics()).known_since_utc) == ([], START_UTC)
    cluster.client.dns("db.service", client=address(1023))
    dropped_utc = now_utc()
    await sleep(11)
    found = await cluster.statistics()
    assert (len(found.usage.rows), found.usage.unused) == (1024, ["legacy"])
    assert found.known_since_utc == pytest.approx(dropped_utc, abs=1)


@in_cluster
async def test_at_most_8192_keys_are_kept_between_two_passes(cluster: Cluster) -> None:
    for number in range(KEYS_MAX + 1):
        cluster.server.dns("db.service", client=address(number))
    counts, has_overflowed = cluster.server.stats.counts.take()
    assert (len(counts), has_overflowed) == (8192, True)


@in_cluster
async def test_rows_expire_after_seven_days(cluster: Cluster) -> None:
    cluster.client.dns("db.service")
    await cluster.client.stop()
    await cluster.server.stop()

    async def unused_after(age_s: float) -> list[str]:
        for node in cluster.server, cluster.client:
            node.clock_offset_s = age_s
            node.start()
        await sleep(2)
        unused = await cluster.unused()
        for node in cluster.server, cluster.client:
            await node.stop()
        return unused

    assert await unused_after(RETENTION_S - 60) == ["legacy"]
    assert await unused_after(RETENTION_S + 60) == ["db", "legacy"]


@in_cluster
async def test_since_selects_rows_and_unused_services(cluster: Cluster) -> None:
    cluster.server.dns("legacy.service")
    await sleep(100)
    cluster.server.dns("db.service")
    await sleep(1)
    found = await cluster.statistics("legacy", since_s=60, failed=True)
    assert (found.usage.rows, found.usage.unused) == ([], ["legacy"])


# -- reports --------------------------------------------------------------------------------------


@in_cluster
async def test_new_row_or_result_is_reported_within_ten_seconds(cluster: Cluster) -> None:
    cluster.client.dns("db.service")
    await sleep(10)
    assert (await cluster.rows())["db"].result is Result.OK
    cluster.client.dns("db.service", NXDOMAIN)
    await sleep(10)
    assert (await cluster.rows())["db"].result is Result.EMPTY
    cluster.client.dns("db.service", NXDOMAIN)
    cluster.client.dns("typo.service", NXDOMAIN)
    await sleep(10)
    assert (await cluster.rows())["db"].count == 3
    times = sorted({at for at, _ in cluster.sent})
    assert all(later - at >= 10 for at, later in pairwise(times))


@in_cluster
async def test_counts_are_reported_within_five_minutes(cluster: Cluster) -> None:
    cluster.client.dns("db.service")
    await sleep(10)
    cluster.client.dns("db.service")
    await sleep(200)
    assert (await cluster.rows())["db"].count == 1
    await sleep(100)
    assert (await cluster.rows())["db"].count == 2


@in_cluster
async def test_lookup_after_a_long_pause_is_reported_with_the_next_heartbeat(
    cluster: Cluster,
) -> None:
    cluster.client.dns("db.service")
    await sleep(600)
    cluster.client.dns("db.service")
    await sleep(31)
    assert (await cluster.statistics(since_s=60)).usage.unused == ["legacy"]


@in_cluster
async def test_agent_without_lookups_sends_next_to_nothing(cluster: Cluster) -> None:
    await sleep(600)
    assert sum(size for _, size in cluster.sent) < 3 * 600
    assert (await cluster.statistics()).reporting == {"s1", "n2"}


@in_cluster
async def test_flood_does_not_make_the_agent_send_all_rows_every_time(cluster: Cluster) -> None:
    for step in range(26):
        for number in range(500):
            cluster.client.dns("db.service", client=address(number))
        flood(cluster.client, step * 300, 300)
        await sleep(10)
    sizes = [size for _, size in cluster.sent]
    assert sum(size > max(sizes) / 4 for size in sizes) <= 3
    cluster.client.dns("legacy.service")
    await sleep(10)
    assert await cluster.unused() == []


@in_cluster
async def test_restarted_server_has_all_reports_within_a_minute(cluster: Cluster) -> None:
    cluster.client.dns("db.service")
    await sleep(20)
    await cluster.server.stop()
    cluster.server.start()
    assert (await cluster.statistics()).reporting == {"s1"}
    await sleep(31)
    assert (await cluster.statistics()).reporting == {"s1", "n2"}
    assert await cluster.unused() == ["legacy"]


@in_cluster
async def test_server_that_missed_a_report_gets_its_rows_later(cluster: Cluster) -> None:
    cluster.is_connected = False
    cluster.client.dns("db.service")
    await sleep(12)
    cluster.is_connected = True
    await sleep(10)
    assert await cluster.unused() == ["legacy"]


@in_cluster
async def test_silent_agent_is_not_reporting_but_keeps_its_rows(cluster: Cluster) -> None:
    cluster.client.dns("db.service")
    await cluster.client.stop()
    await sleep(80)
    found = await cluster.statistics()
    assert (found.reporting, found.usage.unused) == ({"s1"}, ["legacy"])


@in_cluster
async def test_times_are_converted_to_the_clock_of_the_server(cluster: Cluster) -> None:
    await cluster.client.stop()
    cluster.client.clock_offset_s = -30 * 86_400
    cluster.client.start()
    cluster.client.dns("db.service")
    used_utc = now_utc()
    await sleep(10)
    assert (await cluster.rows())["db"].last_utc == pytest.approx(used_utc, abs=2)


@in_cluster
async def test_setting_the_clock_forward_does_not_expire_rows(cluster: Cluster) -> None:
    cluster.server.dns("db.service")
    await sleep(5)
    cluster.server.clock_offset_s = 30 * 86_400
    await sleep(2)
    assert await cluster.unused() == ["legacy"]


def test_full_server_drops_silent_agents_and_rejects_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(collector, "REPORTS_BYTES_MAX", 2 * collector.OVERHEAD_BYTES + 10)
    subject = LookupCollector()

    def report(node: str, now: int) -> None:
        message = LookupReport(node, 1, True, now, Snapshot(1, 0, []).pack())
        subject.accept_untrusted(message, now=now, now_utc=now)

    report("a", 0)
    report("b", 50)
    with pytest.raises(ReportsFullError):
        report("c", 60)
    report("c", 100)
    assert ([*subject.agents(now=100)], subject.dropped_utc) == (["b", "c"], 100)


@given(st.binary() | st.binary().map(zlib.compress) | st.just(zlib.compress(bytes(5_000_000))))
def test_arbitrary_bytes_are_not_a_snapshot(data: bytes) -> None:
    with pytest.raises(DecodeError):
        Snapshot.unpack_untrusted(data)


# -- persistence and the setting ------------------------------------------------------------------


@in_cluster
async def test_rows_and_known_since_survive_a_restart(cluster: Cluster) -> None:
    await sleep(30)
    cluster.server.dns("db.service")
    await cluster.server.stop()
    cluster.server.start()
    found = await cluster.statistics()
    assert (found.usage.unused, found.known_since_utc) == (["legacy"], START_UTC)


@in_cluster
async def test_rows_are_saved_at_most_once_a_minute(cluster: Cluster) -> None:
    contents = set()
    for _ in range(150):
        cluster.client.dns("db.service")
        await sleep(1)
        contents.add(cluster.client.disk.data_dir.load(stats.FILE, bytes))
    assert len(contents) == 3


@in_cluster
async def test_server_keeps_a_row_that_an_agent_lost_in_a_crash(cluster: Cluster) -> None:
    cluster.client.dns("db.service")
    await sleep(15)
    cluster.client.crash()
    cluster.client.start()
    await sleep(15)
    assert await cluster.unused() == ["legacy"]


def test_damaged_file_is_logged_and_moves_known_since(caplog: pytest.LogCaptureFixture) -> None:
    @in_cluster
    async def scenario(cluster: Cluster) -> None:
        await sleep(100)
        await cluster.server.stop()
        await cluster.server.disk.commit({stats.FILE: b"damaged"})
        cluster.server.start()
        assert (await cluster.statistics()).known_since_utc == pytest.approx(now_utc(), abs=1)

    scenario()
    assert "ignoring the file lookups" in caplog.text


@in_cluster
async def test_disabling_deletes_the_rows_everywhere_and_stops_the_reports(
    cluster: Cluster,
) -> None:
    node = cluster.client
    node.dns("db.service")
    await sleep(70)
    node.config = replace(node.config, disable_lookup_stats=True)
    await sleep(11)
    cluster.sent.clear()
    node.dns("db.service")
    await sleep(100)
    found = await cluster.statistics()
    assert (found.usage.rows, found.reporting, cluster.sent) == ([], {"s1"}, [])
    assert node.disk.data_dir.load(stats.FILE, bytes) is None
    node.config, enabled_utc = replace(node.config, disable_lookup_stats=False), now_utc()
    await sleep(5)
    found = await cluster.statistics()
    assert (found.usage.rows, found.reporting) == ([], {"s1", "n2"})
    assert found.known_since_utc == pytest.approx(enabled_utc, abs=1)


# -- failing clients ------------------------------------------------------------------------------


async def failing(cluster: Cluster) -> set[tuple[str, bool, str]]:
    found = await cluster.client.stats.failing_clients()
    return {(one.service, one.is_deregistered, one.node or one.client) for one in found}


@in_cluster
async def test_clients_of_a_service_that_is_down_are_known_within_ten_seconds(
    cluster: Cluster,
) -> None:
    cluster.client.dns("db.service", client="10.9.9.1")
    cluster.client.http("/v1/health/service/db", client="10.0.0.1")
    await sleep(20)
    register(cluster.catalog, "db", status="critical")
    cluster.client.dns("db.service", NXDOMAIN)
    cluster.client.http("/v1/health/service/db", client="10.0.0.1")
    cluster.client.dns("db.service.dc2", NXDOMAIN, client="10.9.9.2")
    await sleep(10)
    assert await failing(cluster) == {("db", False, "n2"), ("db", False, "host")}


@in_cluster
async def test_deregistered_service_lists_only_former_clients_for_ten_minutes(
    cluster: Cluster,
) -> None:
    cluster.client.dns("db.service")
    await sleep(1)
    deregister(cluster.catalog, "db")
    cluster.client.dns("db.service", NXDOMAIN)
    cluster.client.dns("db.service", NXDOMAIN, client="10.9.9.1")
    cluster.client.dns("typo.service", NXDOMAIN)
    await sleep(590)
    assert await failing(cluster) == {("db", True, "n2")}
    await sleep(20)
    assert await failing(cluster) == set()


@in_cluster
async def test_only_server_forgets_the_unreported_changes_of_expired_rows(cluster: Cluster) -> None:
    recorder = cluster.server.stats._recorder
    for name in ("legacy", "db"):
        cluster.server.dns(f"{name}.service")
    await sleep(2)
    assert len(recorder.changes) == 2
    list(recorder.record(now_utc=START_UTC + RETENTION_S + 60))
    assert not recorder.changes
