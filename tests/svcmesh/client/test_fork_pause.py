"""A fork pauses the client's thread. Each test runs a program against a fake agent."""

from textwrap import dedent

import pytest

from tests.svcmesh.client import programs
from tests.svcmesh.client.forking import PATCH, agent
from tests.svcmesh.client.programs import with_and_without_gevent

__all__ = ["agent"]

pytestmark = pytest.mark.slow

EARLIER_HOOK = """
import concurrent.futures.thread, logging, os
during_pause = []
os.register_at_fork(before=lambda: [function() for function in during_pause])
"""
"""Calls the functions in `during_pause` after the client's hook, and before the fork."""

HELPERS = """
fork_pause.FORK_WAIT_S = fork_pause.PAUSE_S_MAX = FOREVER

def is_forking():
    return bool(fork_pause._RESUME_LATCHES)

def fork(status=lambda: 0):
    if not (pid := os.fork()):
        os._exit(status())
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

def occupy(function, start=on_loop):
    "Start `function` on the client's thread, and return once it has begun."
    begun = threads.Latch()
    start(lambda: (begun.set(), function()))
    begun.wait()

def in_executor(function):
    on_loop(lambda: asyncio.get_running_loop().run_in_executor(None, function))

def inherits_lock(start=on_loop):
    lock = threads.new_lock()
    lock.acquire()

    def release_after_the_fork_has_begun():
        stall_until(is_forking)
        stall(0.1)
        logging.getLogger("new")  # needs the lock that the fork hook of `logging` takes
        lock.release()

    occupy(release_after_the_fork_has_begun, start)
    return fork(lock.locked)
"""


def run(agent, program, patch):
    programs.run(agent, HELPERS + dedent(program), patch=patch)


@with_and_without_gevent
def test_child_inherits_no_lock_from_the_loop_or_its_executor(agent, patch):
    program = """
        executor.RECENT_WORK_S = FOREVER
        assert not inherits_lock(on_loop)
        assert not inherits_lock(in_executor)
    """
    run(agent, program, patch)


@with_and_without_gevent
def test_thread_stays_paused_during_the_fork_unless_a_hook_calls_the_client(agent, patch):
    program = """
        ticks, results = [], []

        def tick():
            ticks.append(1)
            asyncio.get_running_loop().call_later(0.001, tick)

        def watch_ticks():
            ticks.clear()
            stall(0.1)
            results.append(len(ticks))

        on_loop(tick)
        during_pause.append(watch_ticks)
        fork()
        until(lambda: ticks)
        during_pause.append(lambda: results.append(client.services()))
        fork()
        assert results == [0, 0, {"web": ()}], results
    """
    run(agent, program, patch + EARLIER_HOOK)


@with_and_without_gevent
def test_signal_during_the_wait_is_raised_by_the_fork_and_leaves_no_child(agent, patch):
    program = """
        fork_pause.FORK_WAIT_S, released = 20, threads.Latch()
        reader, writer = os.pipe()
        occupy(released.wait)
        signal_when(is_forking)
        with raises(KeyboardInterrupt):
            fork(lambda: os.write(writer, b"the child ran"))
        released.set()
        open(writer, "wb").close()  # gevent can postpone `os.close`.
        assert os.read(reader, 99) == b""
        assert client.services()
        assert fork(lambda: 7) == 7
    """
    run(agent, program, patch)


@with_and_without_gevent
def test_stuck_thread_delays_only_the_first_fork(agent, patch):
    program = """
        released = threads.Latch()
        occupy(released.wait)
        fork_pause.FORK_WAIT_S = 0.05
        fork()
        fork_pause.FORK_WAIT_S = FOREVER
        fork()
        released.set()
        assert client.services()
        assert not inherits_lock()
    """
    run(agent, program, patch)


@with_and_without_gevent
def test_fork_does_not_wait_for_a_hanging_name_lookup(agent, patch):
    program = """
        occupy(lambda: time.sleep(FOREVER), in_executor)
        os._exit(fork())
    """
    run(agent, program, patch)


def test_fork_does_not_wait_for_a_loop_that_needs_the_lock_of_a_greenlet(agent):
    program = """
        with (lock := threading.Lock()):
            occupy(lock.acquire)
            os._exit(fork())
    """
    run(agent, program, PATCH)


def test_fork_does_not_wait_while_the_interpreter_shuts_down(agent):
    program = """
        occupy(threads.Latch().wait)
        fork_pause.FORK_WAIT_S, sys.is_finalizing = FOREVER, lambda: True
        os._exit(fork())
    """
    run(agent, program, patch="")


def test_fork_does_not_wait_for_a_thread_that_is_paused_for_the_exit(agent):
    program = """
        import atexit

        atexit.register(fork)  # This runs after the function that the client registers later.
        assert client.services()
    """
    run(agent, program, PATCH)


@with_and_without_gevent
def test_fork_does_not_wait_for_a_thread_that_ends(agent, patch):
    program = """
        dropped = Client(sys.argv[1])
        assert dropped.services()
        destroy, is_ending = threads.Hub.destroy, threads.Latch()

        def end_during_the_fork(hub):
            is_ending.set()
            stall_until(is_forking)
            stall(0.05)
            destroy(hub)

        threads.Hub.destroy = end_during_the_fork
        del dropped
        is_ending.wait()
        fork()
    """
    run(agent, program, patch)


@with_and_without_gevent
def test_pause_ends_by_itself_if_the_hook_after_the_fork_is_skipped(agent, patch):
    program = """
        assert client.services()
        fork_pause.PAUSE_S_MAX = 0.05
        threads.start_thread(fork_pause._before_fork, "fork")()
        assert client.services()
    """
    run(agent, program, patch)


def test_forks_from_several_threads_and_from_the_loop_itself_return(agent):
    program = """
        from concurrent.futures import ThreadPoolExecutor

        second, statuses = Client(sys.argv[1]), []
        assert client.services() == second.services()
        with ThreadPoolExecutor(3) as pool:
            assert list(pool.map(lambda _: fork(), range(12))) == [0] * 12
        on_loop(lambda: statuses.append(fork()))
        until(lambda: statuses == [0])
    """
    run(agent, program, "")


def test_client_works_on_a_system_without_fork(agent):
    without_fork = "import os; del os.fork, os.register_at_fork\n"
    run(agent, 'with client, client.lock("k") as lock: assert lock.is_held', without_fork)
