"""The pytest plugin that tries the mutations and reports the result.

It takes one test file at a time. The file first runs without a mutation, which shows how long each
test takes and which mutations it reaches. Each mutation that is still undetected then runs with the
tests that reach it, fastest first, until one fails.
"""

# ruff: noqa: T201

import os
import pickle
import time
from collections import Counter
from dataclasses import dataclass
from enum import Enum
from itertools import groupby
from pathlib import Path

import pytest
from hypothesis import Phase, settings

from tests.mutation import switch
from tests.mutation.forking import Outcome, run_forked
from tests.mutation.mutations import Mutation

PLAN_VARIABLE = "MUTATION_PLAN"
TIMEOUT_FACTOR = 5
"""A test with a mutation gets `Plan.timeout_s_min` plus this multiple of its normal duration."""


@dataclass(frozen=True, slots=True)
class Plan:
    mutations: list[Mutation]
    """A mutation's index is the number that it passes to the switch."""
    deadline_at: float
    timeout_s_min: float
    scratch: Path


class Verdict(Enum):
    KILLED = "killed"
    SURVIVED = "survived"
    NOT_REACHED = "not reached"
    TIMED_OUT = "timed out"
    UNFINISHED = "unfinished"


class TimeLimitError(Exception):
    pass


class MutationRun:
    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._verdicts = dict.fromkeys(range(len(plan.mutations)), Verdict.NOT_REACHED)
        self._notes: dict[int, str] = {}
        self._durations_s: dict[pytest.Item, float] = {}
        self._unreliable: set[pytest.Item] = set()

    def run(self, tests: list[pytest.Item]) -> None:
        files = [list(group) for _, group in groupby(tests, key=lambda test: test.path)]
        for position, file in enumerate(files, start=1):
            if not self._undetected():
                return
            name = file[0].nodeid.partition("::")[0]
            print(f"[{position}/{len(files)}] {len(self._undetected())} left: {name}", flush=True)
            try:
                reached = self._trace(file)
                for number in self._undetected():
                    self._try(number, [test for test in reached if number in reached[test]])
            except (TimeLimitError, KeyboardInterrupt):
                print(f"Stopped early, in test file {position} of {len(files)}.")
                for number in self._undetected():
                    if self._verdicts[number] is Verdict.SURVIVED:
                        self._notes[number] = "survived so far"
                    self._verdicts[number] = Verdict.UNFINISHED
                return

    def report(self) -> bool:
        """Print every mutation that was not killed, and the counts. Return True if all were."""
        for verdict in Verdict:
            numbers = [number for number, each in self._verdicts.items() if each is verdict]
            if numbers and verdict is not Verdict.KILLED:
                print(f"\n{verdict.value.capitalize()}:")
                for number in numbers:
                    note = f" ({self._notes[number]})" if number in self._notes else ""
                    print(f"  {self._plan.mutations[number]}{note}")
        if self._unreliable:
            print("\nIgnored tests, which fail without a mutation:")
            print(*sorted(f"  {test.nodeid}" for test in self._unreliable), sep="\n")
        counts = Counter(self._verdicts.values())
        summary = ", ".join(f"{counts[verdict]} {verdict.value}" for verdict in Verdict)
        print(f"\n{len(self._verdicts)} mutations: {summary}")
        return counts[Verdict.KILLED] == len(self._verdicts)

    def _undetected(self) -> list[int]:
        undetected = (Verdict.SURVIVED, Verdict.NOT_REACHED)
        return [number for number, verdict in self._verdicts.items() if verdict in undetected]

    def _trace(self, tests: list[pytest.Item]) -> dict[pytest.Item, set[int]]:
        """Run `tests` without a mutation. Return the mutations that each passing test reaches."""
        logs = {test: self._plan.scratch / f"reached-{id(test)}" for test in tests}
        reached = {}
        while tests:
            results = list(
                run_forked(tests, lambda test: switch.record_to(str(logs[test])), self._left_s)
            )
            self._check_time_limit()
            for test, outcome, duration_s in results:
                self._durations_s[test] = duration_s
                if outcome is not Outcome.PASSED:
                    self._unreliable.add(test)
                elif logs[test].exists():
                    reached[test] = set(map(int, logs[test].read_text().split()))
            tests = tests[len(results) :]
        return reached

    def _try(self, number: int, tests: list[pytest.Item]) -> None:
        """Run `tests` with mutation `number` until one of them detects it."""
        tests = sorted(set(tests) - self._unreliable, key=self._durations_s.__getitem__)
        while tests:
            results = list(run_forked(tests, lambda _: switch.activate(number), self._timeout_s))
            test, outcome, _ = results[-1]
            if outcome is Outcome.PASSED:
                self._verdicts[number] = Verdict.SURVIVED
                return
            self._check_time_limit()
            # The test may be flaky, or depend on an earlier test that did not run this time.
            [(_, control, _)] = run_forked([test], lambda _: None, self._left_s)
            self._check_time_limit()
            if control is not Outcome.PASSED:
                self._unreliable.add(test)
                tests.remove(test)
            elif outcome is Outcome.FAILED:
                self._verdicts[number] = Verdict.KILLED
                return
            else:
                self._verdicts[number], self._notes[number] = Verdict.TIMED_OUT, test.nodeid
                return

    def _timeout_s(self, test: pytest.Item) -> float:
        allowed_s = self._plan.timeout_s_min + TIMEOUT_FACTOR * self._durations_s[test]
        return min(allowed_s, self._left_s())

    def _left_s(self, _test: pytest.Item | None = None) -> float:
        return self._plan.deadline_at - time.monotonic()

    def _check_time_limit(self) -> None:
        if self._left_s() <= 0:
            raise TimeLimitError


def pytest_sessionstart() -> None:
    # Any failing example will do, so Hypothesis need not search for the smallest.
    settings.register_profile("mutation", settings(), phases=[Phase.explicit, Phase.generate])
    settings.load_profile("mutation")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    if session.testsfailed:
        return None  # pytest reports the files that it could not collect.
    run = MutationRun(pickle.loads(Path(os.environ[PLAN_VARIABLE]).read_bytes()))
    run.run(session.items)
    session.testsfailed = int(not run.report())
    return True
