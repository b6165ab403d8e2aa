"""Delivery of the rollback state to the Consul servers' hosts."""

import asyncio
import tempfile

import pytest
from msgspec import structs

from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover.export import ExportedState
from svcmesh.migration.cutover.rollback_records import Voter
from svcmesh.migration.cutover.rollback_transfer import RollbackState, RollbackTransfer
from tests.support.virtual import run

OFFER = RollbackState(5, 3, 90, 3, tuple(Voter(node, f"id-{node}", node) for node in ("s1", "s2")))


def exported(content: bytes) -> ExportedState:
    file = tempfile.TemporaryFile()  # noqa: SIM115 -- closed by the transfer
    file.write(content)
    file.flush()
    return ExportedState(file, len(content), 90)


def test_delivery_completes_once_all_hosts_have_the_state() -> None:
    received: dict[str, bytes] = {}

    async def host(node: str, to: RollbackTransfer) -> None:
        offer = await to.poll(node, 0)
        while not offer.edition:
            offer = await to.poll(node, 0)
        assert [one.node for one in offer.voters] == ["s1", "s2"]
        received[node] = await to.read(offer.edition, 0)
        assert await to.read(offer.edition, len(received[node])) == b""
        await to.poll(node, offer.edition)

    async def test() -> None:
        to = RollbackTransfer()
        hosts = [asyncio.create_task(host(node, to)) for node in ("s1", "s2")]
        await to.wait_for(["s1", "s2"])
        await to.deliver(exported(b"all"), OFFER, ["s1", "s2"])
        assert received == {"s1": b"all", "s2": b"all"}
        await asyncio.gather(*hosts)
        to.close()

    run(test())


def test_host_that_stopped_waiting_is_reported() -> None:
    async def test() -> None:
        to = RollbackTransfer()
        await to.poll("s1", 0)
        assert to.waiting == {"s1"}
        with pytest.raises(SvcmeshError, match="is no longer waiting on s1"):
            await to.deliver(exported(b""), OFFER, ["s1"])
        with pytest.raises(SvcmeshError, match="no longer offered"):
            await to.read(4, 0)
        to.close()

    run(test())


def test_slow_host_is_tolerated_but_restarted_host_fails() -> None:
    """The final state is usable only on hosts that still have the KV pre-export."""

    async def test() -> None:
        to, has = RollbackTransfer(), dict.fromkeys(["s1", "s2"], 0)
        for node in has:
            await to.poll(node, 0)
        bringing = asyncio.ensure_future(to.deliver(exported(b"keys"), RollbackState(7000, 4), has))
        for node in has:
            has[node] = (await to.poll(node, 0)).edition
        await asyncio.sleep(60.0)
        assert not bringing.done()
        for node, version in has.items():
            await to.poll(node, version)
        await bringing

        offer = structs.replace(OFFER, after=7000)
        rest = asyncio.ensure_future(to.deliver(exported(b"x"), offer, has))
        assert await to.poll("s1", 7000) == offer
        await to.poll("s2", 0)
        with pytest.raises(SvcmeshError, match="is no longer waiting on s2"):
            await rest
        to.close()

    run(test())


def test_close_withdraws_the_offered_state() -> None:
    async def test() -> None:
        to = RollbackTransfer()
        one = exported(b"x")
        await to.poll("s1", 0)
        bringing = to.deliver(one, OFFER, ["s1"])
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(bringing, 0.1)
        to.close()
        assert one.file.closed
        with pytest.raises(SvcmeshError):
            await to.read(5, 0)

    run(test())
