"""A pytest plugin that says how to install the Python packages that the tests lack."""

ADVICE = "To install the test dependencies, run `pip install -e '.[dev]'`, or use `make test`."


def pytest_terminal_summary(terminalreporter):
    reports = [*terminalreporter.getreports("error"), *terminalreporter.getreports("failed")]
    if any("ModuleNotFoundError" in report.longreprtext for report in reports):
        terminalreporter.write_line(f"A module is missing. {ADVICE}", yellow=True)
