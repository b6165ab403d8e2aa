"""Runs programs that force a race between their own thread and that of the blocking client."""

from textwrap import dedent

import pytest

from tests.svcmesh.client import forking
from tests.svcmesh.client.fakes import AgentThread

with_and_without_gevent = pytest.mark.parametrize(
    "patch", ["", forking.PATCH], ids=["threads", "gevent"]
)

HELPERS = """
import gc, itertools, logging, signal, threading
from svcmesh.client import executor, fork_pause, threads

FOREVER = 3600  # A program that waits this long fails its test.
PATIENT = ClientConfig(timeout_s=FOREVER)
signal.signal(signal.SIGINT, signal.default_int_handler)
if threads.uses_gevent():
    hub = sys.modules["gevent"].get_hub()
    hub.NOT_ERROR += (KeyboardInterrupt,)  # which it would print
    hub.loop.install_sigchld()  # Otherwise gevent misses a first child that exits at once.

def stall(seconds):
    "Block the whole thread, even under gevent."
    threads.Latch().wait(seconds)

def stall_until(condition):
    while not condition():
        stall(0.005)

def on_loop(function, client=client):
    client._loop_thread.call_soon(function)

def count_tasks(client):
    "Return how many tasks the client runs, once it has handled all earlier calls."
    async def count():
        return len(asyncio.all_tasks()) - 2
    return client._loop_thread.run(count())

def count_loops():
    return len(fork_pause._PAUSES.get())

def signal_when(condition):
    def send():
        stall_until(condition)
        stall(0.05)  # A signal just before a wait begins would not end that wait.
        os.kill(os.getpid(), signal.SIGINT)
    threads.start_thread(send, "signal")

@contextmanager
def handler_at(steps, handler):
    "Call `handler` at those points of the client's code where Python can run a signal handler."
    counter = itertools.count()

    def profile(frame, event, _):
        is_ours = frame.f_globals.get("__package__") == "svcmesh.client"
        # No Python code can handle an exception at the very start of `__exit__`.
        is_start = event == "call" and frame.f_code.co_name != "__exit__"
        if is_ours and (is_start or event == "c_return") and next(counter) in steps:
            handler()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)

def interrupt_each_step(function, check):
    "Call `function` repeatedly, with Ctrl-C one step later each time, and `check` after each."
    warnings.filterwarnings("ignore", ".*never (awaited|entered)")
    for step in itertools.count():
        raised = []

        def interrupt():
            raised.append(True)
            raise KeyboardInterrupt

        try:
            with handler_at([step], interrupt):
                function()
        except KeyboardInterrupt:
            check()
        else:
            assert step > 20 and not raised, step
            return
"""


def run(agent: AgentThread, program: str, *arguments: str, patch: str) -> None:
    """Run `program` after `HELPERS`, and require that it succeeds without any error output."""
    forking.run(agent, HELPERS + dedent(program), *arguments, patch=patch)
