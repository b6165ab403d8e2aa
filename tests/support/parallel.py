"""Runs the quick tests in several processes.

    python -m tests.support.parallel [PYTEST_OPTIONS] [PATHS]

With pytest-xdist, every worker collects all tests, which for this suite costs more than a minute
of CPU time. Here a worker claims the next test file, collects only that file, and runs it. The main
process prints the reports as if it had run the tests. Use xdist for the slow tests, whose files are
too long to be the unit of work.
"""

import importlib
import os
import signal
import sys
import warnings
from contextlib import suppress
from hashlib import sha256
from multiprocessing.connection import Pipe, wait
from pathlib import Path

import psutil
import pytest

from svcmesh.lib.loop.gc_tuning import freezing_new_objects
from tests.support.workers import worker_count

PACKAGES = ("cli", "dnsserver", "gossip", "svcmesh")
ROOT = Path(__file__).parents[2]
PLUGIN_OPTIONS = ("--disable-plugin-autoload", "-p", "_hypothesis_pytestplugin")
"""If pytest found this plugin by itself, each process would rewrite all of Hypothesis's asserts."""
SIMULATION = "tests/simulation/"
"""One worker runs this whole directory, because it needs seconds to start a second pytest."""
LONGEST = (SIMULATION, "tests/svcmesh/store/server/test_consensus.py")
"""These run first, so that no core is idle at the end."""
EXIT_S = 60
"""A worker that has not exited this long after the end of the run is killed."""
COMPLETE = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)


class Controller:
    """The plugin of the main process, which prints the workers' reports."""

    def __init__(self, connections, import_warnings):
        self._import_warnings = import_warnings
        self.current_files = dict.fromkeys(connections, "its startup")
        """The file that each unfinished worker has claimed last."""
        self._claimed_count = self._test_count = 0

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self):
        # The source was imported before pytest had read its warning filters.
        for warning in self._import_warnings:
            warnings.warn_explicit(warning.message, None, warning.filename, warning.lineno)
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session):
        directory = session.config._tmp_path_factory.getbasetemp()
        for index, connection in enumerate(self.current_files):
            connection.send(directory / f"worker-{index}")
        while self.current_files:
            for connection in wait(self.current_files):
                self._receive(session, connection)
            if session.shouldfail:
                raise session.Failed(session.shouldfail)
        session.testscollected = self._test_count
        return True

    def _receive(self, session, connection):
        try:
            message = connection.recv()
        except EOFError, ConnectionError:
            message = None
        match message:
            case "claimed", name:
                self.current_files[connection] = name
                self._claimed_count += 1
            case "reports", reports, file_count:
                progress = max(self._claimed_count, 1) / file_count
                for data in reports:
                    self._print(session, data, progress)
            case "warning", text, filename, line, details:
                warning = warnings.WarningMessage(text, Warning, filename, line)
                session.config.hook.pytest_warning_recorded.call_historic(
                    kwargs={"warning_message": warning, **details}
                )
            case "finished":
                del self.current_files[connection]
            case _:  # The worker was interrupted, or has exited.
                session.shouldfail = f"a worker stopped during {self.current_files[connection]}"

    def _print(self, session, data, progress):
        hook = session.config.hook
        report = hook.pytest_report_from_serializable(config=session.config, data=data)
        if isinstance(report, pytest.CollectReport):
            hook.pytest_collectreport(report=report)
            return
        self._test_count += report.when == "setup"
        # The terminal shows a percentage of this total, which is known only at the end.
        session.testscollected = int(self._test_count / progress)
        hook.pytest_runtest_logreport(report=report)


class Worker:
    """The plugin of a worker, which runs the files that no other worker has claimed."""

    def __init__(self, connection, claims):
        self._connection, self._claims = connection, claims
        self._files, self._reports = [], []
        self._has_failure = False
        """Whether an unsent report is a failure. Other reports wait for the end of their file."""
        self._claimed = None
        self._own_claims = set()
        self.has_run_all = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_make_collect_report(self, collector):
        """List a test file without importing it, unless this worker has claimed it."""
        if isinstance(collector, pytest.Module) and collector is not self._claimed:
            self._files.append(collector)
            return pytest.CollectReport(collector.nodeid, "passed", None, [])
        return None

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session):
        if self._claimed is None:
            return None
        session.items = [*session.genitems(self._claimed)]
        session.config.hook.pytest_collection_modifyitems(
            session=session, config=session.config, items=session.items
        )
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session):
        # The quick tests need no public CA. Loading them doubles the time that aiohttp takes to
        # import, in each process that a test starts.
        os.environ["SSL_CERT_FILE"] = os.devnull
        self._files.sort(key=lambda file: not file.nodeid.startswith(LONGEST))
        for file in filter(self._claim, self._files):
            self._claimed = file
            self._connection.send(("claimed", file.nodeid))
            session.config.hook.pytest_collection(session=session)
            # With the session as the last successor, its fixtures remain for the next file.
            for item, successor in zip(session.items, [*session.items[1:], session], strict=False):
                item.ihook.pytest_runtest_protocol(item=item, nextitem=successor)
                if self._has_failure:
                    self._send_reports(session.config)
            self._send_reports(session.config)
        if self._reports:  # the errors of directories, if this worker got no file
            self._send_reports(session.config)
        self.has_run_all = True
        return True

    def pytest_collectreport(self, report):
        if not report.passed:
            self._reports.append(report)

    def pytest_runtest_logreport(self, report):
        self._reports.append(report)
        self._has_failure |= report.failed

    def pytest_keyboard_interrupt(self):
        # End the run now, because the cleanup after a hung test may hang too.
        with suppress(ConnectionError):
            self._connection.send("interrupted")

    def pytest_warning_recorded(self, warning_message, when, nodeid, location):
        warning = warning_message
        details = {"when": when, "nodeid": nodeid, "location": location}
        self._connection.send(
            ("warning", repr(warning.message), warning.filename, warning.lineno, details)
        )

    def pytest_internalerror(self, excrepr):
        print(excrepr, file=sys.__stderr__)  # standard output is discarded

    def _claim(self, file):
        """Return True if `file` is this worker's to run."""
        name = SIMULATION if file.nodeid.startswith(SIMULATION) else str(file.path)
        with suppress(FileExistsError):
            (self._claims / sha256(name.encode()).hexdigest()).touch(exist_ok=False)
            self._own_claims.add(name)
        return name in self._own_claims

    def _send_reports(self, config):
        serialize = config.hook.pytest_report_to_serializable
        reports = [serialize(config=config, report=report) for report in self._reports]
        self._reports.clear()
        self._has_failure = False
        self._connection.send(("reports", reports, len(self._files)))


def import_source():
    """Import every source module, once for all workers.

    This also keeps tests independent of the files that ran before them: a module that is first
    imported during a test would keep that test's patches.
    """
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            if path.stem != "__main__":
                name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
                importlib.import_module(name.removesuffix(".__init__"))


def work(connection):
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    directory = connection.recv()
    worker = Worker(connection, directory.parent)
    options = [*PLUGIN_OPTIONS, *sys.argv[1:], f"--basetemp={directory}"]
    status = pytest.main(options, plugins=[worker])
    # A test can exit pytest with any status, and pytest's own cleanup can still raise an error.
    if worker.has_run_all and status in COMPLETE:
        with suppress(ConnectionError):  # the main process has stopped first
            connection.send("finished")
    return status


def main():
    with freezing_new_objects(), warnings.catch_warnings(record=True, action="always") as caught:
        import_source()
        importlib.import_module("hypothesis.stateful")
    workers = {}
    for _ in range(worker_count()):
        connection, other_end = Pipe()
        if (pid := os.fork()) == 0:
            for inherited in (connection, *workers):
                inherited.close()
            return work(other_end)
        other_end.close()
        workers[connection] = pid
    controller = Controller(workers, caught)
    try:
        return pytest.main([*PLUGIN_OPTIONS, *sys.argv[1:]], plugins=[controller])
    finally:
        # An interrupted worker still tears down its fixtures.
        for connection in controller.current_files:
            os.kill(workers[connection], signal.SIGINT)
        for connection in workers:
            connection.close()
        _, stuck = psutil.wait_procs(map(psutil.Process, workers.values()), EXIT_S)
        for process in stuck:
            process.kill()


if __name__ == "__main__":
    sys.exit(main())
