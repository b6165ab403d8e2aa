"""A request that is safe to repeat passes hung servers, and waits for slow ones."""

import asyncio
from itertools import permutations

import pytest

from svcmesh.net.rpc import (
    ErrorCode,
    Rpc,
    RpcError,
    RpcRefusedError,
    RpcTimeoutError,
    ask_any,
    call_any,
)
from tests.support import virtual
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool, outcome_of


class GetName(Rpc[str], frozen=True):
    METHOD = "test.name"


def ask(hosts, *, hung="", hung_s=99, refusing="", work_s=0, codes=None, times=1):
    """Return the outcome of the last request, its duration, and the hosts that received it."""

    async def handle(host, _method, _body):
        await asyncio.sleep(work_s)
        if code := (codes or {}).get(host):
            raise RpcError(code, host)
        return host

    async def scenario():
        pool, loop = SimulatedPool(handle), asyncio.get_running_loop()
        pool.hung, pool.refusing = set(hung), set(refusing)
        loop.call_later(hung_s, pool.hung.clear)
        servers = [(host, 8300) for host in hosts]
        for _ in range(times):
            pool.sent.clear()
            began_at = loop.time()
            outcome = await outcome_of(call_any(pool, servers, GetName(), timeout_s=5))
        return outcome, round(loop.time() - began_at, 1), "".join(pool.hosts_called("test.name"))

    return virtual.run(scenario())


def test_only_the_first_server_is_asked_if_it_responds():
    assert ask("abc") == ("a", 0, "a")


def test_request_passes_each_hung_server_within_half_a_second():
    assert ask("abc", hung="ab") == ("c", 0.8, "abc")


def test_server_that_is_known_to_hang_is_asked_last():
    assert ask("abc", hung="a", times=2) == ("b", 0, "b")


def test_slow_server_that_responds_to_pings_is_awaited():
    assert ask("abc", hung="a", work_s=4) == ("b", 4.4, "ab")


@pytest.mark.parametrize("hosts", ["a", "abc"])
def test_stalled_server_gets_its_full_time_and_is_asked_once(hosts):
    assert ask(hosts, hung="a", hung_s=4, refusing="bc") == ("a", 4, "a")


def test_timeouts_of_hung_servers_overlap():
    error, seconds, _ = ask("abc", hung="abc")
    assert (type(error), seconds) == (RpcTimeoutError, 5.8)


def test_denial_is_not_retried_and_does_not_wait_for_a_hung_server():
    error, seconds, asked = ask("abc", hung="a", codes={"b": ErrorCode.REFUSED})
    assert (error.code, seconds, asked) == (ErrorCode.REFUSED, 0.4, "ab")


def test_most_specific_error_wins_in_any_order():
    codes = {"b": ErrorCode.UNKNOWN_METHOD, "c": ErrorCode.UNSIGNED, "d": ErrorCode.UNSIGNED}
    errors = [ask(hosts, refusing="a", codes=codes)[0] for hosts in permutations("abcd")]
    assert {str(error) for error in errors} == {"c"}


def test_request_without_servers_is_not_sent():
    assert isinstance(ask("")[0], RpcRefusedError)


def test_call_to_a_hung_server_ends_once_another_has_responded():
    async def scenario():
        pool, calls = SimulatedPool(lambda host, *_: asyncio.sleep(0, host)), []
        pool.hung.add("a")

        async def call(server):
            calls.append(asyncio.current_task())
            return await pool.call(server, GetName(), timeout_s=5)

        await ask_any(pool, [("a", 8300), ("b", 8300)], call)
        assert [task.cancelled() for task in calls] == [True, False]

    virtual.run(scenario())
