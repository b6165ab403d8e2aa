"""Runs a program that uses the client, and may fork."""

import subprocess
import sys
from collections.abc import Iterator
from textwrap import dedent

import pytest

from tests.support.patience import DEADLINE_S
from tests.support.sampling import sampled
from tests.svcmesh.client.fakes import AgentThread

PRELUDE = f"""
import asyncio, os, sys, time, traceback, warnings
from contextlib import contextmanager
from svcmesh.client import *

warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
client = Client(sys.argv[1])

def in_child(function):
    if not (pid := os.fork()):
        try:
            function()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        sys.exit()  # runs the exits of `with` blocks, and finalizers
    assert (code := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])) == 0, code

def until(condition):
    deadline_at = time.monotonic() + {DEADLINE_S}
    while not condition():
        assert time.monotonic() < deadline_at
        time.sleep(0.01)

def ids(instances):
    return [one.id for one in instances]

@contextmanager
def raises(kind, text=""):
    try:
        yield
    except kind as error:
        assert text in str(error), error
    else:
        raise AssertionError("nothing was raised")
"""
PATCH = "from gevent import monkey; monkey.patch_all()\n"
with_and_without_gevent = pytest.mark.parametrize(
    "patch", sampled(["", PATCH], quick=1), ids=["threads", "gevent"]
)


@pytest.fixture
def agent() -> Iterator[AgentThread]:
    subject = AgentThread()
    subject.put("old")
    subject.put("new")
    yield subject
    subject.stop()
    subject.end()


def run(agent: AgentThread, program: str, *arguments: str, patch: str = "") -> None:
    command = [sys.executable, "-c", patch + PRELUDE + dedent(program), agent.fake.address]
    result = subprocess.run(
        [*command, *arguments], capture_output=True, text=True, timeout=3 * DEADLINE_S
    )
    assert (result.returncode, result.stderr) == (0, "")
