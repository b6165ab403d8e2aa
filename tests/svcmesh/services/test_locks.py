"""Withdrawals that overtake the requests which are waiting for the disk."""

import asyncio
from itertools import product

import pytest

from svcmesh.errors import UnknownServiceError
from svcmesh.services.locks import ServiceLocks
from svcmesh.services.persistence import load_creations
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.host import WRITE_S, Host, defined, now_utc, settle

WEB = defined(Port=80, Check={"TTL": "1h"}, Connect={"SidecarService": {}})
[EXTRA_CHECK] = defined(Check={"CheckID": "extra", "TTL": "1h"}).checks

REQUESTS = {
    "register": lambda local: local.register_service(WEB),
    "add check": lambda local: local.register_check(EXTRA_CHECK),
    "end maintenance": lambda local: local.set_maintenance("web", None),
    "maintenance": lambda local: local.set_maintenance("web", "work"),
    "timed maintenance": lambda local: local.set_maintenance("web", "", ends_utc=now_utc() + 99),
    "deregister": lambda local: local.deregister_service("web"),
    "deregister sidecar": lambda local: local.deregister_service("web-sidecar-proxy"),
}
WAITING = ["register", "add check", "end maintenance"]
WITHDRAWALS = [name for name in REQUESTS if name not in WAITING]


async def final_state(host, finished, requests, *, pause_s):
    """Start a request every `pause_s`, and return the IDs of what is then published and saved."""
    local, tasks = host.start(), []
    await local.register_service(defined())
    await REQUESTS[finished](local)
    for name in requests:
        tasks.append(asyncio.create_task(REQUESTS[name](local)))
        await asyncio.sleep(pause_s)
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        assert isinstance(result, list | UnknownServiceError | None)
    await settle()
    await host.crash()
    return {
        "published": {*host.services, *host.checks},
        "saved": {one.id for one in (*host.saved.services, *host.saved.checks)},
        "numbered": {one.service_id for one in load_creations(host.disk)},
    }


@pytest.mark.parametrize("withdrawal", WITHDRAWALS)
@pytest.mark.parametrize("finished", ["register", "timed maintenance"])
@in_virtual_time
async def test_result_is_the_same_as_if_the_earlier_requests_had_finished(
    monkeypatch, finished, withdrawal
):
    for requests in product(WAITING, WAITING, [withdrawal]):
        overlapping = await final_state(Host(monkeypatch), finished, requests, pause_s=WRITE_S / 10)
        sequential = await final_state(Host(monkeypatch), finished, requests, pause_s=10 * WRITE_S)
        assert overlapping == sequential, requests


@pytest.mark.parametrize("withdrawal", WITHDRAWALS)
@in_virtual_time
async def test_withdrawal_is_published_while_a_registration_waits_for_the_disk(host, withdrawal):
    local = host.start()
    await local.register_service(WEB)
    before = {*host.services, *host.checks}
    requests = asyncio.gather(local.register_service(WEB), REQUESTS[withdrawal](local))
    await asyncio.sleep(WRITE_S / 2)
    assert {*host.services, *host.checks} != before
    await requests
    await host.stop()


@in_virtual_time
async def test_only_a_pending_removal_of_the_same_check_is_canceled():
    locks = ServiceLocks()

    async def write_check(*, removes):
        async with locks.hold("web", "check", removes_check=removes):
            await asyncio.sleep(1)

    requests = asyncio.gather(write_check(removes=True), write_check(removes=False))
    await asyncio.sleep(0.5)
    assert not locks.cancel_removals("web", "other check")
    await asyncio.sleep(1)
    assert not locks.cancel_removals("web", "check")
    await requests


@in_virtual_time
async def test_expiry_does_not_cancel_a_later_registration(host):
    local = host.start()
    await local.register_service(WEB)
    expired = local.running.table["service:web"].definition
    await asyncio.gather(
        local.register_check(EXTRA_CHECK), local._expire(expired), local.register_service(WEB)
    )
    assert ("web" in host.services, "extra" in host.checks) == (True, False)
    await host.stop()


@in_virtual_time
async def test_repeated_maintenance_keeps_its_reason_unless_it_was_ending_or_gets_an_end(host):
    local = host.start()
    for reason in ("first", "second"):
        await local.set_maintenance("", reason)
    assert [check.notes for check in host.checks.values()] == ["first"]
    await asyncio.gather(local.set_maintenance("", None), local.set_maintenance("", "third"))
    assert [check.notes for check in host.checks.values()] == ["third"]
    await local.set_maintenance("", "timed", ends_utc=now_utc() + 1)
    await asyncio.sleep(2)
    assert not host.checks
    await host.stop()


@in_virtual_time
async def test_canceled_registration_creates_no_instance(host):
    local = host.start()
    await local.register_service(defined())
    created, _ = await asyncio.gather(local.register_service(WEB), local.deregister_service("web"))
    assert (created, host.services) == ([], {})
    await host.stop()
