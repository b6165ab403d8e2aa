"""The long polls that carry remote commands: their limits, timeouts and outcomes."""

import asyncio
from types import SimpleNamespace
from unittest.mock import ANY, AsyncMock, Mock

import pytest

from svcmesh.cluster.remote_commands import delivery
from svcmesh.cluster.remote_commands.command import (
    Action,
    DispatchedCommand,
    Outcome,
    PollCommand,
    RemoteCommand,
    RemoteCommandError,
    SubmitCommand,
)
from svcmesh.cluster.remote_commands.delivery import DONE_S, SEARCH_S, WAIT_S, Delivery
from svcmesh.cluster.remote_commands.poller import REFUSED_S, RETRY_S, CommandPoller
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import ErrorCode, RpcClosedError, RpcError
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.wan.virtual_datacenters import now
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog

COMMAND = RemoteCommand("c", Action.END_MAINTENANCE)


class Server:
    """The server s1. The other servers, s2 and s3, cannot reach any agent."""

    def __init__(self, *, is_server=True, resolver=None):
        self.call, self.watchdog = (
            AsyncMock(side_effect=RpcError(ErrorCode.UNREACHED, "")),
            IdleWatchdog(),
        )
        servers = [SimpleNamespace(name=name, address=name) for name in ("s1", "s2", "s3")]
        self.delivery = Delivery(
            None, self, lambda: servers, resolver, node_name="s1", is_server=is_server
        )

    async def start(self, request):
        """Return a task that handles `request`, once that task is waiting or done."""
        task = asyncio.create_task(self.delivery.methods[request.METHOD].handler(request, 0))
        await asyncio.sleep(0.001)
        return task

    def poll(self, node="c", last=None):
        return self.start(PollCommand(node, last))

    def submit(self, passed=0):
        return self.start(SubmitCommand(COMMAND, passed))


async def code_of(call):
    with pytest.raises((RpcError, RemoteCommandError)) as caught:
        await call
    return caught.value.code


def test_client_agent_accepts_no_commands_by_rpc():
    assert Server(is_server=False).delivery.methods == {}


@in_virtual_time
@pytest.mark.parametrize("is_confirmed", [True, False])
async def test_command_waits_for_a_poll_and_returns_the_confirmation(is_confirmed):
    server = Server()
    submitted = await server.submit()
    await asyncio.sleep(SEARCH_S / 2)
    dispatched = await (await server.poll())
    await server.poll(last=Outcome(dispatched.id, is_confirmed=is_confirmed))
    assert await submitted is is_confirmed


@in_virtual_time
@pytest.mark.parametrize(
    ("passed", "asked", "ends_at"), [(0, {"s2", "s3"}, SEARCH_S), (1, set(), 0)]
)
async def test_only_the_first_server_searches_for_the_target(passed, asked, ends_at):
    server = Server()
    assert await code_of(await server.submit(passed)) == ErrorCode.UNREACHED
    assert ({one.args[0] for one in server.call.mock_calls}, round(now(), 1)) == (asked, ends_at)


@in_virtual_time
@pytest.mark.parametrize(("response", "is_confirmed"), [(None, True), (False, False)])
async def test_command_for_a_server_goes_directly_to_it(response, is_confirmed):
    server = Server()
    server.call.side_effect = lambda to, *_, **__: {"s3": response}[to]
    assert await server.delivery.send(RemoteCommand("s3", Action.END_MAINTENANCE)) is is_confirmed


@in_virtual_time
async def test_command_without_a_timely_outcome_is_unknown_and_is_not_repeated():
    server = Server()
    poll = await server.poll()
    assert await code_of(await server.submit()) == ErrorCode.OUTCOME_UNKNOWN
    assert round(now()) == DONE_S
    assert await (await server.poll(last=Outcome(poll.result().id))) is None


@in_virtual_time
async def test_command_is_not_delivered_if_the_poll_ends_while_its_token_is_resolved():
    server = Server(resolver=Mock(find=lambda _: asyncio.sleep(1, Mock())))
    poll, submitted = await server.poll(), await server.submit(passed=1)
    poll.cancel()
    assert await code_of(submitted) == ErrorCode.UNREACHED


@in_virtual_time
async def test_polls_are_limited_in_number_and_end_by_timeout_or_shutdown(monkeypatch):
    monkeypatch.setattr(delivery, "WAITING_MAX", 1)
    server = Server()
    first = await server.poll("a")
    assert await code_of(await server.poll("b")) == ErrorCode.REFUSED
    assert (await first, now()) == (None, WAIT_S)
    second = await server.poll("b")
    server.delivery.close()
    assert (await second, round(now())) == (None, WAIT_S)


@in_virtual_time
async def test_second_poll_under_one_name_ends_the_first():
    server = Server()
    first, _ = await server.poll(), await server.poll()
    assert await code_of(first) == ErrorCode.REFUSED


async def polls_after(*responses, execute=None, servers=(["s1"], ["s2"])):
    """Run the poller of `c`. Return the time, server and reported outcome of each poll."""
    polls, respond, act_as_agent = [], Mock(side_effect=[*responses, EOFError]), Mock()

    async def call(to, request, timeout_s):
        polls.append((now(), to, request.last))
        assert act_as_agent.call_count == len(polls)
        return respond()

    executor = Mock(execute=AsyncMock(side_effect=[execute]))
    longest_pauses = SimpleNamespace(choice=min, uniform=max)
    poller = CommandPoller(
        executor,
        Mock(call=call),
        iter(servers).__next__,
        act_as_agent,
        longest_pauses,
        node_name="c",
    )
    with pytest.raises(EOFError):
        await poller.run()
    return polls


@in_virtual_time
@pytest.mark.parametrize(
    ("node", "result", "outcome"),
    [
        ("c", False, Outcome(7, is_confirmed=False)),
        ("c", RemoteCommandError(ErrorCode.DENIED, "no"), Outcome(7, ErrorCode.DENIED, "no")),
        ("c", SvcmeshError("no"), Outcome(7, ErrorCode.FAILED, "no")),
        ("another", True, Outcome(7, ErrorCode.FAILED, ANY)),
    ],
)
async def test_outcome_is_reported_once_to_the_server_that_sent_the_command(node, result, outcome):
    dispatched = DispatchedCommand(7, RemoteCommand(node, Action.END_MAINTENANCE))
    polls = await polls_after(dispatched, None, execute=result)
    assert polls == [(0, "s1", None), (0, "s1", outcome), (0, "s1", None)]


@in_virtual_time
@pytest.mark.parametrize(
    ("error", "pause_s"), [(RpcClosedError(), RETRY_S), (RpcError(ErrorCode.DENIED, ""), REFUSED_S)]
)
async def test_failed_poll_is_followed_by_a_pause_and_a_new_choice_of_server(error, pause_s):
    polls = await polls_after(DispatchedCommand(7, COMMAND), error)
    assert polls[-1] == (pause_s, "s2", None)


@in_virtual_time
async def test_poller_waits_for_a_server():
    assert await polls_after(servers=([], ["s1"])) == [(RETRY_S, "s1", None)]


@in_virtual_time
async def test_only_the_target_can_report_the_outcome_of_a_command():
    server = Server()
    poll, submitted = await server.poll(), await server.submit()
    await server.poll("another", Outcome(poll.result().id))
    await server.poll("c", Outcome(poll.result().id, ErrorCode.DENIED))
    assert await code_of(submitted) == ErrorCode.DENIED
