"""The client's thread when its program is interrupted, closes or drops the client, or exits."""

import pytest

from tests.svcmesh.client.forking import PATCH, agent
from tests.svcmesh.client.programs import run, with_and_without_gevent

__all__ = ["agent"]

pytestmark = pytest.mark.slow


@with_and_without_gevent
def test_interruption_cancels_the_call(agent, patch):
    program = """
        next(watch := client.watch("web"))
        signal_when(lambda: count_tasks(client))
        with raises(KeyboardInterrupt):
            next(watch)
        until(lambda: not count_tasks(client))
    """
    run(agent, program, patch=patch)


@with_and_without_gevent
def test_interruption_at_any_step_of_the_first_call_leaves_a_usable_client(agent, patch):
    program = """
        clients = [Client(sys.argv[1])]

        def check():
            assert clients[0].services() and count_loops() == 1
            clients.pop().close()
            assert count_loops() == 0
            clients.append(Client(sys.argv[1]))

        interrupt_each_step(lambda: clients[0].services(), check)
    """
    run(agent, program, patch=patch)


@with_and_without_gevent
def test_signal_handler_can_use_the_client_at_any_step_of_a_call(agent, patch):
    program = """
        results = []
        for step in itertools.count():
            with Client(sys.argv[1]) as fresh:
                with handler_at([step], lambda: results.append(fresh.services())):
                    assert fresh.services()
                assert count_loops() == 1
            if len(results) == step:
                break
        assert step > 20 and all(results)

        web, picks = client.picker("web"), []
        web.pick()
        with handler_at(range(999), lambda: picks.append(web.pick())), web.use():
            pass
        assert picks and sum(one.pending for one in web.stats()) == 0
    """
    run(agent, program, patch=patch)


@with_and_without_gevent
def test_signal_handler_can_close_the_client_at_any_step_of_a_call(agent, patch):
    program = """
        closes = []
        for step in itertools.count():
            fresh = Client(sys.argv[1])
            with handler_at([step], lambda: closes.append(fresh.close())):
                try:
                    assert fresh.services()
                except ClientClosedError:
                    pass
                fresh.close()
            until(lambda: count_loops() == 0)
            if len(closes) == step:
                break
        assert step > 20
    """
    run(agent, program, patch=patch)


def test_signal_handler_can_call_the_client_while_all_greenlets_wait(agent):
    program = """
        import gevent

        results = []
        gevent.get_hub().loop.run_callback(lambda: results.append(client.services()))
        until(lambda: results == [{"web": ()}])
    """
    run(agent, program, patch=PATCH)


@with_and_without_gevent
def test_call_from_the_clients_own_thread_fails_instead_of_hanging(agent, patch):
    program = """
        def call():
            with raises(RuntimeError, "its own thread"):
                client.services()
            client.close()

        on_loop(call)
        until(lambda: count_loops() == 0)
    """
    run(agent, program, patch=patch)


@with_and_without_gevent
def test_close_ends_a_pending_write_with_an_unknown_outcome(agent, patch):
    program = """
        import socket
        from concurrent.futures import ThreadPoolExecutor

        with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor() as pool:
            client = Client(f"127.0.0.1:{silent.getsockname()[1]}", config=PATIENT)
            writing = pool.submit(client.kv.put, "k", "v")
            with silent.accept()[0] as connection:
                assert connection.recv(3) == b"PUT"
                client.close()
                assert type(writing.exception()) is OutcomeUnknownError
    """
    run(agent, program, patch=patch)


@with_and_without_gevent
def test_thread_of_a_dropped_client_ends_once_nothing_uses_it(agent, patch):
    program = """
        import weakref

        def new():
            return Client(sys.argv[1])

        assert new().services()
        web, watch, kv = new().picker("web"), new().watch("web"), new().kv
        assert web.pick() and next(watch) and kv.put("a", "1")
        new().lock("k").__enter__()
        with new().register(Registration("a")):
            pass
        gc.collect()
        until(lambda: count_loops() == 4)

        assert client.deregister("old") and ids(next(watch)) == ["new"] and kv.get("k").session
        until(lambda: ids(web.instances) == ["new"])
        del web, watch, kv
        gc.collect()
        until(lambda: count_loops() == 2)  # `client` and the open lock

        closed = new()
        closed.register(Registration("b")).__enter__()
        closed.close()
        freed = weakref.ref(closed._async())
        del closed
        until(lambda: gc.collect() >= 0 and freed() is None)
    """
    run(agent, program, patch=patch)


@with_and_without_gevent
def test_finalizer_in_a_reference_cycle_can_use_its_client(agent, patch):
    program = """
        class Marker:
            def __init__(self):
                self.cycle, self.client = self, Client(sys.argv[1])
                self.client.kv.put("running", "yes")

            def __del__(self):
                stall_until(lambda: count_loops() == 0)
                self.client.kv.delete("running")

        gc.disable()
        Marker()
        gc.collect()
    """
    run(agent, program, patch=patch)
    assert agent.fake.keys == {}


@with_and_without_gevent
@pytest.mark.parametrize("can_start_threads", [True, False])
def test_atexit_function_can_use_the_executor_and_close_the_client(
    agent, tmp_path, can_start_threads, patch
):
    program = f"""
        import atexit

        def refuse(_):
            raise RuntimeError("can't create new thread at interpreter shutdown")

        @atexit.register
        def finish():
            if not {can_start_threads}:
                threading.Thread.start = refuse
            assert client.deregister("old") and client.picker("web").pick().id == "new"
            client.close()

        client = Client(sys.argv[1], config=ClientConfig(cache_dir=sys.argv[2]))
        assert client.services()
    """
    run(agent, program, str(tmp_path), patch=patch)
    assert set(agent.fake.services) == {"new"}


@with_and_without_gevent
def test_calls_fail_at_once_while_the_interpreter_shuts_down(agent, tmp_path, patch):
    program = """
        def generate(client, report, closed_error=ClientClosedError):
            with client, client.lock("k"), client.register(Registration("a")):
                try:
                    yield
                finally:
                    try:
                        client.services()
                    except closed_error as error:
                        report.write(str(error).encode())
                        report.close()

        # A module that no frame of the client's thread refers to is certain to be finalized.
        holder = sys.modules["holder"] = type(sys)("holder")
        holder.generator = generate(client, open(sys.argv[2], "wb", buffering=0))
        next(holder.generator)
    """
    run(agent, program, str(tmp_path / "report"), patch=patch)
    assert "shutting down" in (tmp_path / "report").read_text()


BLOCK_THE_THREAD = """
        from svcmesh.client import ClientError, loop_thread

        loop_thread.BLOCKED_S_MAX = 2
        assert client.services()
        gate = threads.Latch()
        on_loop(gate.wait)
"""


@with_and_without_gevent
@pytest.mark.parametrize("parameters", ["number, frame", "*_"])
def test_signal_handler_gets_an_error_if_the_thread_is_blocked(agent, parameters, patch):
    program = f"""{BLOCK_THE_THREAD}
        def handler({parameters}):
            client.services()

        signal.signal(signal.SIGUSR1, handler)
        try:
            signal.raise_signal(signal.SIGUSR1)
        except ClientError as error:
            assert type(error) is ClientError and "signal handler" in str(error)
        else:
            raise AssertionError("no error")
        gate.set()
        assert client.services()
    """
    run(agent, program, patch=patch)


def test_signal_handler_can_close_a_client_whose_thread_is_blocked(agent):
    program = f"""{BLOCK_THE_THREAD}
        signal.signal(signal.SIGUSR1, lambda *_: client.close())
        signal.raise_signal(signal.SIGUSR1)
        gate.set()
        until(lambda: not count_loops())
    """
    run(agent, program, patch="")


def test_other_callers_wait_for_a_blocked_thread_and_handlers_for_a_working_one(agent):
    program = f"""{BLOCK_THE_THREAD}
        threading.Timer(3, gate.set).start()
        assert client.services()

        results = []
        signal.signal(signal.SIGUSR1, lambda *_: results.append(lock.wait_lost(3.5)))
        with client.lock("k") as lock:
            signal.raise_signal(signal.SIGUSR1)
        assert results == [False]
    """
    run(agent, program, patch="")


def test_long_call_does_not_keep_the_callers_variables_alive(agent):
    program = """
        import weakref

        def work(lock):
            data = {"large"}
            reference = weakref.ref(data)
            lock.wait_lost(1.5)
            del data
            assert reference() is None

        with client.lock("k") as lock:
            work(lock)
    """
    run(agent, program, patch="")
