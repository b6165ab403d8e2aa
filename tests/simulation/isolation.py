"""Runs each simulation in a process of its own.

An interpreter with a fixed hash seed installs the simulated kernel once, and then forks for each
simulation. For pytest, that interpreter is a second pytest process, which runs tests on request.
"""

import gc
import json
import os
import signal
import subprocess
import sys
import traceback

import pytest

from tests.simulation.kernel import patches

TEST_CPU_S_MAX = 300
"""Stops a simulation that is stuck in a loop. 0 would mean no limit."""

is_simulating = False
"""Whether this interpreter has the simulated kernel."""


def enter_simulation():
    """Install the simulated kernel. First restart the interpreter if its hashes are random."""
    global is_simulating
    if sys.flags.hash_randomization:
        arguments = [sys.executable, *sys.orig_argv[1:]]
        os.execve(sys.executable, arguments, os.environ | {"PYTHONHASHSEED": "0"})
    gc.disable()
    patches.install()
    is_simulating = True


def run_forked(call, *args, cpu_s_max=TEST_CPU_S_MAX):
    """Return the result of a call in a child process. The result must be JSON data."""
    sys.stdout.flush()
    read_fd, write_fd = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.setitimer(signal.ITIMER_PROF, cpu_s_max)
            gc.freeze()
            gc.set_threshold(100_000)
            gc.enable()
            with open(write_fd, "w") as pipe:
                json.dump(call(*args), pipe)
            sys.stdout.flush()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)
    os.close(write_fd)
    with open(read_fd) as pipe:
        result = pipe.read()
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if code == -signal.SIGPROF:
        raise ChildProcessError(f"the simulation used more than {cpu_s_max} CPU seconds")
    if code:
        raise ChildProcessError(f"the simulation exited with {code}")
    return json.loads(result)


class RemotePytest:
    """Starts the second pytest process, and sends tests to it."""

    def __init__(self, config, directory):
        package = os.path.dirname(__file__)
        options = [
            *("-m", "", "--runxfail", "--capture=sys", "-p", "no:logging"),
            *("-p", "no:cacheprovider", f"--tb={config.option.tbstyle}"),
            *("-o", "filterwarnings=" + "\n".join(config.getini("filterwarnings"))),
            *(f"--basetemp={directory}", f"--confcutdir={package}", package),
        ]
        self._process = subprocess.Popen(
            [sys.executable, "-c", f"from {__name__} import serve; serve()", *options],
            cwd=config.rootpath,
            env=os.environ
            | {"PYTHONHASHSEED": "0", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def run(self, node_id):
        """Return a test's outcome, the reason unless it passed, report sections and warnings."""
        print(node_id, file=self._process.stdin, flush=True)
        response = self._process.stdout.readline()
        assert response, "the simulation's pytest process exited: see the captured stderr"
        return json.loads(response)

    def close(self):
        self._process.communicate()


class _Server:
    """The plugin with which the second pytest process runs the tests that are named on stdin."""

    def __init__(self, requests, responses):
        self._requests, self._responses = requests, responses
        self._reports, self._warnings = [], []

    def pytest_runtestloop(self, session):
        items = {item.nodeid: item for item in session.items}
        for node_id in map(str.strip, self._requests):
            try:
                result = run_forked(self._run, items[node_id])
            except ChildProcessError as error:
                result = "failed", str(error), [], []
            print(json.dumps(result), file=self._responses, flush=True)
        os._exit(0)

    def pytest_runtest_logreport(self, report):
        self._reports.append(report)

    def pytest_warning_recorded(self, warning_message):
        warning = warning_message
        self._warnings.append((str(warning.message), warning.filename, warning.lineno))

    def pytest_internalerror(self, excrepr):
        print(excrepr, file=sys.__stderr__)

    def _run(self, item):
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
        last = self._reports[-1]
        report = next((report for report in self._reports if not report.passed), last)
        return report.outcome, report.longreprtext, last.sections, self._warnings


def serve():
    server = _Server(sys.stdin, os.fdopen(os.dup(1), "w"))
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    enter_simulation()
    pytest.main(sys.argv[1:], plugins=[server])
