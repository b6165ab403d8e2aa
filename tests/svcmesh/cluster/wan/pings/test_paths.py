"""A read reaches another datacenter if any local server has a path to it."""

import asyncio

import pytest

from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.routing import NO_PATH_S
from svcmesh.net.rpc import RpcError
from tests.svcmesh.cluster.wan.virtual_datacenters import SERVERS, now, run


@pytest.fixture(autouse=True)
def three_servers(monkeypatch):
    monkeypatch.setitem(SERVERS, "dc1", "abc")


def respond_with(world, responses):
    """Give each local server a response, in the order in which they are first asked.

    Return a list that collects the position of the server for each read that it receives.
    """
    positions, asked = {}, []
    for name in SERVERS["dc1"]:

        async def forward(_, timeout_s, name=name):
            asked.append(positions.setdefault(name, len(positions)))
            response = responses.split()[asked[-1]]
            if response == "slow":
                await asyncio.sleep(timeout_s)
            if response != "ok":
                raise RpcError(response.replace("slow", "unreachable"), "")
            return b"1"

        world.start(name, forward=forward)
    return asked


@pytest.mark.parametrize("code", ["unreachable", "no-path"])
def test_server_with_a_path_is_found_and_then_asked_first_for_a_while(code):
    async def scenario(world):
        asked = respond_with(world, f"{code} {code} ok")
        for pause_s in 0, NO_PATH_S - 1, 2:
            await asyncio.sleep(pause_s)
            assert await world.read("client") == 1
        assert asked == [0, 1, 2, 2, 0, 1, 2]

    run(scenario)


def test_slow_read_runs_at_most_twice():
    async def scenario(world):
        asked = respond_with(world, "slow slow ok")
        with pytest.raises(UnreachableError):
            await world.read("client", timeout_s=10)
        assert asked == [0, 1]

    run(scenario)


@pytest.mark.parametrize(
    ("responses", "error"),
    [("no-path no-path", NoPathError), ("unreachable no-path", UnreachableError)],
)
@pytest.mark.parametrize("stopped", "abc")
def test_datacenter_is_unknown_only_if_no_running_server_knows_it(responses, error, stopped):
    async def scenario(world):
        respond_with(world, responses)
        world.host(stopped).kill()
        with pytest.raises(error):
            await world.read("client")

    run(scenario)


def test_first_read_from_a_datacenter_that_is_down_fails_at_once(monkeypatch):
    async def scenario(world):
        monkeypatch.setitem(SERVERS, "dc2", "xyz")
        for name in "cz":
            world.start(name)
        for name in "xyz":
            world.host(name).kill()
        await asyncio.sleep(30)
        began_at = now()
        with pytest.raises(UnreachableError):
            await world.read("client", timeout_s=30)
        assert now() - began_at < 0.1

    run(scenario)
