"""When a reader that depends on another datacenter is woken."""

import asyncio

import pytest

from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.dns import remote_cache
from svcmesh.routing.followers import CHECK_ALL_S, CHECK_S, Follower, Followers
from svcmesh.routing.router import UNRESTRICTED
from tests.support.virtual import in_virtual_time
from tests.svcmesh.routing.world import World, in_world


async def follow(world: World) -> tuple[str, asyncio.Event]:
    """Return the step of `web`, and an event that is set when its reader is woken."""
    routed = await world.router.route(world.view.routing.effective("web", None), UNRESTRICTED)
    woken = asyncio.Event()
    routed.watch_remote(woken.set)
    return routed.decision.step, woken


@pytest.mark.parametrize(
    ("change", "within_s"),
    [
        (lambda world: world.there.service("web-2"), CHECK_S),
        (lambda world: world.there.disconnect(UnreachableError()), CHECK_S),
        (lambda world: setattr(world.there, "is_silent", lambda _: True), CHECK_S),
        (lambda world: world.names.clear(), CHECK_S),
        (lambda world: world.datacenters.insert(1, "dc3"), 6),
    ],
    ids=["instance", "failure", "silence", "permissions", "nearer datacenter"],
)
@in_world
async def test_reader_sleeps_until_its_result_may_have_changed(world: World, change, within_s):
    world.policy("*", NearestN=1)
    step, woken = await follow(world)
    await asyncio.sleep(201.1)
    assert (step, woken.is_set()) == ("failover", False)
    change(world)
    await asyncio.sleep(within_s)
    assert woken.is_set()


@pytest.mark.parametrize("end", ["repair", "expiry"])
@in_world
async def test_reader_sleeps_through_an_outage(world: World, end: str):
    world.there.is_silent = lambda _: world.there.failure is not None
    world.there.silent_since = lambda _: 1.0
    world.policy("*", NearestN=1)
    await follow(world)
    await asyncio.sleep(1)
    world.there.disconnect(UnreachableError())
    await asyncio.sleep(10)
    step, woken = await follow(world)
    await asyncio.sleep(500)
    assert (step, woken.is_set()) == ("stale", False)
    if end == "repair":
        world.there.failure = None
    await asyncio.sleep(3 if end == "repair" else 100)
    assert woken.is_set()


@in_world
async def test_reader_of_an_unwatched_name_is_woken_when_its_result_expires(
    world: World, monkeypatch
):
    monkeypatch.setattr(remote_cache, "WATCHED_MAX", 0)
    world.policy("*", NearestN=1)
    _, woken = await follow(world)
    await woken.wait()
    assert asyncio.get_running_loop().time() == remote_cache.FRESH_S


@in_world
async def test_watched_result_is_rarely_compared_while_nothing_changes(world: World):
    world.policy("*", NearestN=1)
    await follow(world)
    live_service, compared = world.names.live_service, []
    world.names.live_service = lambda name: compared.append(name) or live_service(name)
    await asyncio.sleep(2.5 * CHECK_ALL_S)
    assert len(compared) == 3


@in_world
async def test_canceled_reader_is_not_woken_and_lets_the_watch_end(world: World):
    world.policy("*", NearestN=1)
    routed = await world.router.route(world.view.routing.effective("web", None), UNRESTRICTED)
    woken = asyncio.Event()
    routed.watch_remote(woken.set)()
    await asyncio.sleep(100)
    assert (woken.is_set(), world.there.waiting) == (False, set())


@in_virtual_time
async def test_reader_is_woken_once_and_never_after_it_was_canceled_during_a_check():
    followers, woken = Followers(lambda: None), []

    def wake_and_cancel_the_next() -> None:
        woken.append("first")
        cancel()

    followers.add(Follower(lambda: False, lambda: False, wake_and_cancel_the_next))
    cancel = followers.add(Follower(lambda: False, lambda: False, lambda: woken.append("next")))
    await asyncio.sleep(3 * CHECK_S)
    assert woken == ["first"]
