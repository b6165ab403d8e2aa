"""A pytest plugin that names a test as soon as it fails, hangs or is interrupted."""

import signal
import sys

import pytest

QUICK_LIMIT_S = 600
"""A quick test that runs for this long ends the run. The slowest ones need about five seconds."""
LONG_LIMIT_S = 3600
"""The limit for tests with one of `LONG_MARKERS`, and for the nightly examples of Hypothesis."""
LONG_MARKERS = ("slow", "interop", "containers", "platforms", "rehearsal")


class FailureNames:
    def __init__(self, config):
        self._config = config
        self._running = ""
        """The ID of the test that is running, or of the file that is being imported."""

    @pytest.hookimpl(trylast=True)  # after the test's "F"
    def pytest_runtest_logreport(self, report):
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if report.failed and terminal:
            terminal.write(f"\nFailed: {report.nodeid}\n", red=True, flush=True)

    pytest_collectreport = pytest_runtest_logreport

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector):
        return (yield from self._watch(collector, QUICK_LIMIT_S))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        is_nightly = self._config.getoption("hypothesis_profile", None) == "nightly"
        is_long = is_nightly or any(map(item.get_closest_marker, LONG_MARKERS))
        return (yield from self._watch(item, LONG_LIMIT_S if is_long else QUICK_LIMIT_S))

    def pytest_enter_pdb(self):
        signal.alarm(0)

    @pytest.hookimpl(tryfirst=True)
    def pytest_keyboard_interrupt(self, excinfo):
        if self._running:
            reason = str(excinfo.value) or "Interrupted"
            # The standard output of parallel workers is discarded.
            print(f"\n{reason}: {self._running}", file=sys.__stderr__, flush=True)

    def _watch(self, node, limit_s):
        """Run the wrapped hook for a test or file, and interrupt it after `limit_s`."""

        def interrupt(*_):
            signal.alarm(limit_s)  # The test may catch the exception, or hang in its cleanup.
            raise KeyboardInterrupt(f"Not finished after {limit_s} s")

        self._running = node.nodeid
        signal.signal(signal.SIGALRM, interrupt)
        signal.alarm(limit_s)
        try:
            result = yield
        finally:
            signal.alarm(0)
        self._running = ""
        return result
