"""Maintenance with an end time outlives the deregistration of its instance."""

import time

import pytest

from svcmesh.catalog.records import ServiceRecord
from svcmesh.errors import UnknownServiceError
from svcmesh.services import local as local_module
from svcmesh.services.definitions.services import ServiceDefinition
from svcmesh.services.persistence import load_persisted
from tests.support.patience import until
from tests.svcmesh.services.damage import agent, edit
from tests.svcmesh.services.world import persisted_check_ids, play, ttl

CHECK = "_service_maintenance:i1"


def instance(name):
    return ServiceDefinition(ServiceRecord("i1", name, port=80))


async def by_api(local, service):
    await (local.register_service(service) if service else local.deregister_service("i1"))


async def by_file(local, service):
    await local.reconfigure([service] if service else [])


async def retain(local, put=by_api):
    await put(local, instance("web"))
    await local.set_maintenance("i1", "repair", ends_utc=time.time() + 3600)
    await local.register_check(ttl("alive", "i1"))
    await put(local, None)


@pytest.mark.parametrize("put", [by_api, by_file])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("name", "inherited"), [("web", {CHECK}), ("db", set())])
def test_only_the_same_id_and_name_inherit_it(tmp_path, caplog, put, restarts, name, inherited):
    async def first(local, published, data_dir):
        await retain(local, put)
        if not restarts:
            await register(local, published)

    async def register(local, published):
        assert (published.ports, local.running.owner("i1").name) == ({}, "web")
        assert local.running.check_record(CHECK).service_name == "web"
        await put(local, instance(name))
        assert {*published.statuses} == inherited

    async def second(local, published, data_dir):
        local.load(load_persisted(data_dir), [])
        await register(local, published)

    async def last(local, published, data_dir):
        assert persisted_check_ids(data_dir) == inherited

    for story in (first, second, last) if restarts else (first, last):
        play(tmp_path, story)
    assert caplog.text.count("service i1: still in maintenance") == len(inherited)


@pytest.mark.parametrize(("name", "inherited"), [("web", {CHECK}), ("db", set())])
def test_file_that_is_added_while_the_agent_is_down_needs_the_same_name(tmp_path, name, inherited):
    async def second(local, published, data_dir):
        local.load(load_persisted(data_dir), [instance(name)])
        assert {*published.statuses} == inherited

    play(tmp_path, lambda local, *_: retain(local))
    play(tmp_path, second)


def test_inherited_maintenance_follows_a_rename_across_a_restart(tmp_path):
    async def first(local, published, data_dir):
        await retain(local)
        await by_api(local, instance("web"))
        await by_api(local, instance("shop"))

    async def second(local, published, data_dir):
        local.load(load_persisted(data_dir), [])
        assert [*published.statuses] == [CHECK]

    play(tmp_path, first)
    play(tmp_path, second)


def test_maintenance_without_an_end_time_ends_with_the_registration(tmp_path):
    async def story(local, published, data_dir):
        await by_api(local, instance("web"))
        await local.set_maintenance("i1", "repair")
        await by_api(local, None)
        assert (published.statuses, local.running.owner("i1")) == ({}, None)

    play(tmp_path, story)


def test_it_can_be_disabled_but_not_enabled_while_the_instance_is_unregistered(tmp_path):
    async def story(local, published, data_dir):
        await retain(local)
        with pytest.raises(UnknownServiceError):
            await local.set_maintenance("i1", "again")
        await local.set_maintenance("i1", None)
        assert (published.statuses, persisted_check_ids(data_dir)) == ({}, set())
        with pytest.raises(UnknownServiceError):
            await local.set_maintenance("i1", None)

    play(tmp_path, story)


@pytest.mark.parametrize("returns", [False, True])
def test_it_expires_on_time(tmp_path, monkeypatch, returns):
    monkeypatch.setattr(local_module, "MAINTENANCE_POLL_S", 0.001)

    async def story(local, published, data_dir):
        await retain(local)
        if returns:
            await by_api(local, instance("web"))
        later_utc = time.time() + 3600
        monkeypatch.setattr(time, "time", lambda: later_utc)
        await until(lambda: not published.statuses)

    play(tmp_path, story)


async def test_it_survives_a_damaged_journal(tmp_path):
    async with agent(tmp_path, crashes=True) as local:
        await retain(local)
    edit(tmp_path, lambda content: content.replace(b"RetainedFor", b"RetainedFox"))
    async with agent(tmp_path) as local:
        assert local.running.owner("i1").name == "web"


def test_other_check_with_the_id_of_a_maintenance_check_is_left_alone(tmp_path):
    async def story(local, published, data_dir):
        await local.register_check(ttl(CHECK))
        await by_api(local, instance("web"))
        await by_api(local, None)
        assert local.running.table[CHECK].definition == ttl(CHECK)

    play(tmp_path, story)


@pytest.mark.parametrize("first_name", ["web", "renamed-later"])
@pytest.mark.parametrize(("name", "inherited"), [("web", {CHECK}), ("db", set())])
def test_maintenance_is_retained_if_its_file_is_removed_while_the_agent_is_down(
    tmp_path, first_name, name, inherited
):
    async def first(local, published, data_dir):
        await by_file(local, instance(first_name))
        await local.set_maintenance("i1", "repair", ends_utc=time.time() + 3600)
        if first_name != "web":
            await by_file(local, instance("web"))

    async def without_file(local, published, data_dir):
        local.load(load_persisted(data_dir), [])
        assert local.running.owner("i1").name == "web"

    async def with_file(local, published, data_dir):
        local.load(load_persisted(data_dir), [instance(name)])
        assert {*published.statuses} == inherited

    for story in first, without_file, with_file:
        play(tmp_path, story)
