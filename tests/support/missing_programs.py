"""A pytest plugin that fails, instead of skipping, the tests whose programs are missing.

CI enables it with `SVCMESH_REQUIRE_PROGRAMS=1`, so that a broken installation cannot hide tests.
It recognizes these skips by the words "not installed" in the reason. It also fails the skips of
`kernel_features.py`, so that a broken probe cannot hide tests. Other tests that the machine cannot
run, for example because it has no IPv6, are still skipped.
"""

from collections.abc import Generator

import pytest

from tests.support.kernel_features import REASON_PREFIX

VARIABLE = "SVCMESH_REQUIRE_PROGRAMS"


def fail_if_program_is_missing[Report: (pytest.TestReport, pytest.CollectReport)](
    report: Report,
) -> Report:
    if report.skipped and isinstance(report.longrepr, tuple):
        _file, _line, reason = report.longrepr
        if "not installed" in reason or REASON_PREFIX in reason:
            report.outcome = "failed"
            report.longrepr = f"{reason.removeprefix('Skipped: ')}, and {VARIABLE} is set"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return fail_if_program_is_missing((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return fail_if_program_is_missing((yield))
