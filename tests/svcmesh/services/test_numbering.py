"""How a new instance's `CreateIndex` becomes final."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.catalog.records import (
    CREATE_INDEX_MAX,
)
from svcmesh.services.persistence import load_creations
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.host import WRITE_S, defined, settle


def number(host):
    """Return the final number of `web`, after checking that it is saved."""
    (saved,) = load_creations(host.disk)
    assert (saved.create_index, saved.is_unseen) == (host.services["web"].create_index, False)
    return saved.create_index


def join(host):
    """Put the agent in a cluster, by making it the only server."""
    host.catalog.note_peers(are_lost=False, is_leader=True)


def leader(*claims, confirms=True):
    return Mock(claim=AsyncMock(side_effect=claims), confirm=AsyncMock(return_value=confirms))


@in_virtual_time
async def test_number_is_kept_until_the_instance_is_deregistered(host):
    local = host.start()
    join(host)
    assert await local.register_service(defined()) == ["web"]
    await local.deregister_service("web")
    assert await local.register_service(defined()) == ["web"]
    await host.crash()
    assert await host.start().register_service(defined(Port=81)) == []
    assert number(host) == 3


@pytest.mark.parametrize(("known", "expected"), [(40, 41), (CREATE_INDEX_MAX, CREATE_INDEX_MAX)])
@in_virtual_time
async def test_number_follows_the_highest_in_the_catalog(host, known, expected):
    local = host.start()
    join(host)
    host.catalog.view.last_created = known
    await local.register_service(defined())
    assert number(host) == expected


@in_virtual_time
async def test_number_is_provisional_until_the_agent_is_in_a_cluster(host):
    await host.start().register_service(defined())
    assert host.services["web"].provisional_index == 2
    join(host)
    await settle()
    assert number(host) == 2


@in_virtual_time
async def test_number_is_final_if_the_agent_joins_while_it_is_being_saved(host):
    local = host.start()
    asyncio.get_running_loop().call_later(WRITE_S / 2, join, host)
    await local.register_service(defined())
    await settle()
    assert number(host) == 2


@pytest.mark.parametrize(
    ("is_in_cluster", "claims", "confirms", "expected"),
    [
        pytest.param(True, [(True, {})], False, (True, 2), id="accepted"),
        pytest.param(True, [(True, {"web": 9})], True, (True, 9), id="raised"),
        pytest.param(True, [(True, {"web": 9})], False, (False, 9), id="raised but unconfirmed"),
        pytest.param(False, [(True, {}), (True, {"web": 9})], True, (True, 9), id="provisional"),
    ],
)
@in_virtual_time
async def test_confirmation_covers_the_final_number(
    host, is_in_cluster, claims, confirms, expected
):
    local = host.start()
    if is_in_cluster:
        join(host)
    host.catalog.servers = leader(*claims, confirms=confirms)
    is_confirmed = await local.confirm(await local.register_service(defined()))
    assert (is_confirmed, number(host)) == expected


@in_virtual_time
async def test_unconfirmed_claim_settles_only_the_numbers_that_were_raised(host):
    local = host.start([defined("web"), defined("db")])
    host.catalog.servers = leader((False, {"web": 9}))
    assert not await local.confirm(["web", "db"])
    assert (host.services["web"].create_index, host.services["db"].provisional_index) == (9, 3)


@in_virtual_time
async def test_late_response_does_not_revive_a_deregistered_instance(host):
    local = host.start([defined()])
    host.catalog.servers = leader((True, {"web": 9}))
    await local.deregister_service("web")
    await local.confirm(["web"])
    assert (host.services, load_creations(host.disk)) == ({}, [])


@pytest.mark.parametrize("confirms", [True, False])
@in_virtual_time
async def test_other_changes_need_a_server_but_no_claim(host, confirms):
    local = host.start()
    assert not await local.confirm()
    host.catalog.servers = leader(confirms=confirms)
    assert await local.confirm() is confirms
