"""`Registration.drain_s`. Each test runs a program that sends itself SIGTERM."""

from textwrap import dedent

import pytest

from svcmesh.client import Registration
from tests.svcmesh.client import forking
from tests.svcmesh.client.fakes import AgentThread
from tests.svcmesh.client.forking import agent as agent
from tests.svcmesh.client.forking import with_and_without_gevent

SERVER = """
import logging, signal

stops, logged = [], []
signal.signal(signal.SIGTERM, lambda *_: stops.append(time.monotonic()))
logging.getLogger("svcmesh.client").addFilter(lambda record: logged.append(record.getMessage()))

def terminate():
    sent_at = time.monotonic()
    os.kill(os.getpid(), signal.SIGTERM)
    return sent_at

def api(drain_s, **more):
    return Registration("api", drain_s=drain_s, **more)
"""


def run(agent: AgentThread, program: str, patch: str = "") -> None:
    forking.run(agent, SERVER + dedent(program), patch=patch)


@pytest.mark.slow
@with_and_without_gevent
def test_server_gets_sigterm_once_after_the_longest_drain(agent: AgentThread, patch: str) -> None:
    program = """
        with client.register(api(0)), client.register(api(0.3, id="slow")) as slow:
            sent_at = terminate()
            until(lambda: stops)
            assert stops[0] - sent_at >= 0.3
            assert not client.instances("api") and not slow.is_registered
        assert len(stops) == 1 and not logged
    """
    run(agent, program, patch)
    assert sum("deregister" in request for request in agent.fake.requests) == 2


def test_instance_leaves_at_once_and_the_end_of_the_block_ends_the_delay(
    agent: AgentThread,
) -> None:
    program = """
        async def main():
            async with AsyncClient(sys.argv[1]) as other, other.register(api(3600)):
                terminate()
                await asyncio.to_thread(until, lambda: not client.instances("api"))
                terminate()
                assert await other.services() and not stops

        asyncio.run(main())
        until(lambda: stops)
    """
    run(agent, program)


@pytest.mark.slow
def test_sigterm_is_delayed_only_in_the_process_and_block_with_drain_s(agent: AgentThread) -> None:
    program = """
        def stops_at_once():
            stops.clear()
            terminate()
            until(lambda: stops)

        handler = signal.getsignal(signal.SIGTERM)
        with client.register(api(None)):
            assert signal.getsignal(signal.SIGTERM) is handler
        with client.register(api(3600)):
            in_child(stops_at_once)
            assert client.instances("api")
        assert not stops
        stops_at_once()
        with client.register(api(3600)):
            client.close()
            stops_at_once()
        loop, other = asyncio.new_event_loop(), AsyncClient(sys.argv[1])
        loop.run_until_complete(other.register(api(3600)).__aenter__())
        stops_at_once()  # A stopped event loop could never end the delay.
        os._exit(0)
    """
    run(agent, program)


@pytest.mark.slow
def test_program_without_a_handler_is_terminated_after_the_drain(agent: AgentThread) -> None:
    program = """
        def child():
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            with client.register(api(0)):
                terminate()
                until(lambda: False)

        with raises(AssertionError, "-15"):
            in_child(child)
        assert not client.instances("api")
    """
    run(agent, program)


@pytest.mark.slow
def test_instance_stays_while_another_holder_remains(agent: AgentThread) -> None:
    program = """
        def recycled():
            with client.register(api(0)):
                terminate()
                until(lambda: stops)

        with client.register(api(None)):
            in_child(recycled)
            assert client.instances("api")
    """
    run(agent, program)


@pytest.mark.slow
@pytest.mark.parametrize("keeps", [False, True])
def test_master_withdraws_the_instance_although_its_workers_hold_it(
    agent: AgentThread, keeps: bool
) -> None:
    program = f"""
        definition = api(3600, keep_registered={keeps})

        def worker():
            with client.register(definition) as registered:
                registered.set_status("warning")
                until(lambda: client.instances("api")[0].status.value == "warning")
                terminate()
                until(lambda: stops)
                assert client.instances("api")
                os.kill(os.getppid(), signal.SIGTERM)
                until(lambda: not client.instances("api"))
                registered.set_status("passing")
                time.sleep(0.1)
                assert not client.instances("api")

        def late_worker():
            with client.register(definition):
                assert not client.instances("api") and "parent process" in logged[0]

        def independent():
            with client.register(definition):
                assert client.instances("api")

        with client.register(definition):
            in_child(worker)
            in_child(late_worker)
        in_child(independent)
    """
    run(agent, program)
    assert agent.fake.statuses == ({"service:api": "critical"} if keeps else {})
    # Workers never deregister, because a new master may have registered by the time they exit.
    assert sum("deregister" in request for request in agent.fake.requests) == (0 if keeps else 2)


@pytest.mark.slow
def test_hung_agent_does_not_hold_up_the_stop(agent: AgentThread) -> None:
    agent.fake.deregistrations.clear()
    program = """
        client = Client(sys.argv[1], config=ClientConfig(timeout_s=3600))
        with client.register(api(0)):
            terminate()
            until(lambda: stops)
        assert len(logged) == 1 and "no response within 2 s" in logged[0]
    """
    run(agent, program)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print)", ""),
        ("", "signal.signal(signal.SIGTERM, print)"),
    ],
)
def test_handler_that_cannot_be_delayed_is_reported(
    agent: AgentThread, before: str, after: str
) -> None:
    program = f"""
        async def main():
            {before}
            with client.register(api(5, ttl_s=1)):
                {after}
                until(lambda: logged)

        asyncio.run(main())
        assert "drain_s of service api has no effect" in logged[0]
    """
    run(agent, program)


@pytest.mark.parametrize(
    "fields", [{"drain_s": -1}, {"drain_s": 5, "keep_registered": True, "ttl_s": None}]
)
def test_unusable_drain_s_is_rejected(fields: dict) -> None:
    with pytest.raises(ValueError, match="drain_s"):
        Registration("api", **fields)
