"""A damaged registrations journal never adds traffic, and registering again repairs it."""

from contextlib import closing

import msgspec
import pytest

from svcmesh.lib.disk.checksums import with_checksum
from svcmesh.lib.disk.data_dir import JOURNAL, DataDir
from svcmesh.services import damage
from svcmesh.services.definitions.services import parse_service_definition
from svcmesh.services.persistence import REGISTRATIONS
from tests.support.patience import until
from tests.svcmesh.services.damage import CONFIGURED, agent, edit
from tests.svcmesh.services.world import service, ttl

HELD = {"_damaged_registration:web", "_damaged_registration:db"}


def critical(local):
    table = local.running.table
    return {check_id for check_id in table if table[check_id].status == "critical"}


@pytest.mark.parametrize("crashes", [False, True])
async def test_instances_stay_critical_until_they_are_registered_again(tmp_path, crashes):
    async with agent(tmp_path, crashes=crashes) as local:
        await local.register_service(service("web", 80, ttl("alive", "web")))
    edit(tmp_path, lambda content: content.replace(b"alive", b"alivd", 1))
    DataDir(tmp_path).close()  # A start that fails after it has repaired the file.
    for _ in range(2):
        async with agent(tmp_path) as local:
            assert critical(local) == HELD
            assert [*local.running.failures.values()] == [damage.ADVICE]
    async with agent(tmp_path) as local:
        await local.register_service(service("web", 80))
        assert critical(local) == {"_damaged_registration:db"}
        await local.reconfigure(CONFIGURED)
    async with agent(tmp_path) as local:
        assert (critical(local), local.running.failures) == (set(), {})


@pytest.mark.parametrize(
    ("service_id", "check_id"), [("", "_node_maintenance"), ("web", "_service_maintenance:web")]
)
async def test_maintenance_outlasts_the_damage_and_its_repair(tmp_path, service_id, check_id):
    async with agent(tmp_path, crashes=True) as local:
        await local.register_service(service("web", 80))
        await local.set_maintenance(service_id, "new disk")
    edit(tmp_path, lambda content: content[:-1] + b"\x0b")
    async with agent(tmp_path) as local:
        assert critical(local) == {*HELD, check_id}
        await local.register_service(service("web", 80), replaces_checks=True)
        await local.reconfigure(CONFIGURED)
        assert critical(local) == {check_id}
        assert local.running.check_record(check_id).notes == "new disk"


async def test_copy_of_maintenance_mode_follows_each_change(tmp_path, monkeypatch):
    monkeypatch.setattr(damage, "COPY_DELAY_S", 0)
    copy = tmp_path / damage.MAINTENANCE_FILE
    async with agent(tmp_path) as local:
        for end in (lambda id_: local.set_maintenance(id_, None), local.deregister_service):
            await local.set_maintenance("db", "new disk")
            await until(copy.exists)
            await end("db")
            await until(lambda: not copy.exists())
        assert not critical(local)


def test_copy_of_maintenance_mode_with_the_short_rows_of_earlier_releases_is_read():
    data_dir, rows = DataDir(None), msgspec.msgpack.encode([("db", "new disk", 0.0)])
    data_dir.commit({damage.MAINTENANCE_FILE: with_checksum(rows)})
    (check,) = damage.protective_checks(data_dir, ())
    assert (check.service_id, check.notes) == ("db", "new disk")


@pytest.mark.parametrize("has_earlier_release_run", [False, True])
async def test_older_journal_does_not_revive_an_instance(tmp_path, has_earlier_release_run):
    async with agent(tmp_path) as local:
        await local.register_service(service("web", 80))
        older = (tmp_path / JOURNAL).read_bytes()
        await local.deregister_service("web")
    edit(tmp_path, lambda _: older)
    if has_earlier_release_run:
        (tmp_path / "epoch").write_text("99")
    async with agent(tmp_path) as local:
        assert critical(local) == (set() if has_earlier_release_run else HELD)


async def test_torn_write_after_a_crash_needs_no_repair(tmp_path):
    async with agent(tmp_path) as local:
        await local.register_service(service("web", 80))
    async with agent(tmp_path, crashes=True) as local:
        await local.register_service(service("torn", 81))
    edit(tmp_path, lambda content: content[:-1] + b"\0")
    async with agent(tmp_path) as local:
        assert ({*local.running.services}, critical(local)) == ({"web", "db"}, set())


async def test_damage_to_a_superseded_line_needs_no_repair_after_a_clean_stop(tmp_path):
    async with agent(tmp_path) as local:
        await local.register_service(service("web", 80))
        await local.register_service(service("web", 81))
    edit(tmp_path, lambda content: content.replace(b"Port", b"Pork", 1))
    async with agent(tmp_path) as local:
        assert not critical(local)


@pytest.mark.parametrize(
    ("name", "entry", "held"),
    [
        ("services/new", b'{"Name": "new"}', set()),
        ("services/new", b'{"Name": 5}', set()),
        (
            "checks/new",
            b'{"Name": "c", "ServiceID": "web", "TTL": "2562048h"}',
            {"_damaged_registration:web"},
        ),
        ("checks/new", b'{"Name": "of the node", "TTL": "2562048h"}', HELD),
        ("checks/new", b"{", HELD),
    ],
)
async def test_intact_but_invalid_entry_holds_only_what_it_covers(tmp_path, name, entry, held):
    async with agent(tmp_path) as local:
        await local.register_service(service("web", 80))
    with closing(DataDir(tmp_path, journaled=REGISTRATIONS)) as data_dir:
        data_dir.commit({name: entry})
    for _ in range(2):
        async with agent(tmp_path) as local:
            assert critical(local) == held


@pytest.mark.parametrize("field", ["TTL", "DeregisterCriticalServiceAfter"])
async def test_check_with_the_longest_duration_survives_a_restart(tmp_path, field):
    body = {"Name": "web", "Check": {"TTL": "1h", field: 2**63 - 1}}
    async with agent(tmp_path) as local:
        await local.register_service(parse_service_definition(body, where="", strict=False))
    async with agent(tmp_path) as local:
        assert [*local.running.table] == ["service:web"]


async def test_missing_copy_of_maintenance_mode_is_written_after_a_start(tmp_path):
    async with agent(tmp_path) as local:
        await local.set_maintenance("db", "new disk")
    (copy := tmp_path / damage.MAINTENANCE_FILE).unlink()
    async with agent(tmp_path):
        pass
    assert copy.exists()
