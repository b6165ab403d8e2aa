"""The pytest plugin that tries the mutations and reports the result.

It takes one mutation at a time, and its test files with the nearest first. When a file is first
needed, it runs without a mutation, which shows how long each test takes and which mutations it
reaches. A mutation then runs with the tests that reach it, until one fails. Tests that killed
the previous mutations come first, and then the fastest.
"""

# ruff: noqa: T201

import os
import pickle
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import Phase, settings

from tests.mutation import switch
from tests.mutation.forking import Outcome, run_forked
from tests.mutation.mutations import Mutation
from tests.mutation.results import Verdict, append_result

PLAN_VARIABLE = "MUTATION_PLAN"
TIMEOUT_FACTOR = 5
"""A test with a mutation gets `Plan.timeout_s_min` plus this multiple of its normal duration."""
KILLERS_MAX = 6


@dataclass(frozen=True, slots=True)
class Plan:
    mutations: list[Mutation]
    """A mutation's index is the number that it passes to the switch."""
    test_files: dict[str, list[str]]
    """The test files for each source file, with the nearest first."""
    deadline_at: float
    timeout_s_min: float
    effort_s: float
    """The duration of passing tests after which a mutation is reported as a survivor."""
    results: Path | None
    scratch: Path


class TimeLimitError(Exception):
    pass


class MutationRun:
    def __init__(self, plan: Plan, tests: list[pytest.Item]) -> None:
        self._plan = plan
        self._files: dict[str, list[pytest.Item]] = {}
        for test in tests:
            self._files.setdefault(test.nodeid.partition("::")[0], []).append(test)
        self._verdicts = dict.fromkeys(range(len(plan.mutations)), Verdict.UNFINISHED)
        self._notes: dict[int, str] = {}
        self._durations_s: dict[pytest.Item, float] = {}
        self._reaching: dict[str, dict[int, list[pytest.Item]]] = {}
        """The tests that reach each mutation, by test file. Only files that have run are listed."""
        self._killers: list[pytest.Item] = []
        """The tests that have detected a mutation, with the latest first."""
        self._unreliable: set[pytest.Item] = set()

    def run(self) -> None:
        try:
            for number, mutation in enumerate(self._plan.mutations):
                self._verdicts[number] = verdict = self._judge(number)
                if self._plan.results:
                    append_result(self._plan.results, mutation, verdict)
        except TimeLimitError, KeyboardInterrupt:
            print("Stopped early.")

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

    def _judge(self, number: int) -> Verdict:
        """Run the tests that reach mutation `number`, until one of them detects it."""
        tried: set[pytest.Item] = set()
        spent_s = 0.0
        for group in self._groups(number):
            tests = [test for test in group if test not in tried and test not in self._unreliable]
            while tests:
                started_at = time.monotonic()
                results = run_forked(tests, lambda _: switch.activate(number), self._timeout_s)
                with closing(results):
                    for test, outcome, _ in results:
                        tried.add(test)
                        is_enough = spent_s + time.monotonic() - started_at > self._plan.effort_s
                        if outcome is Outcome.PASSED and is_enough:
                            self._notes[number] = f"stopped after {len(tried)} tests"
                            return Verdict.SURVIVED
                spent_s += time.monotonic() - started_at
                if outcome is not Outcome.PASSED and self._passes_alone(test):
                    self._killers = [test, *(each for each in self._killers if each is not test)]
                    if outcome is Outcome.FAILED:
                        return Verdict.KILLED
                    self._notes[number] = test.nodeid
                    return Verdict.TIMED_OUT
                tests = [test for test in tests if test not in tried]
        return Verdict.SURVIVED if tried else Verdict.NOT_REACHED

    def _groups(self, number: int) -> Iterator[list[pytest.Item]]:
        """Yield the tests that reach mutation `number`, with the likeliest killers first."""
        self._check_time_limit()
        reaching = {test for file in self._reaching.values() for test in file.get(number, [])}
        killers = [test for test in self._killers if test in reaching][:KILLERS_MAX]
        yield sorted(killers, key=self._durations_s.__getitem__)
        for name in self._plan.test_files[self._plan.mutations[number].path]:
            if name not in self._reaching:
                print(f"[{number + 1}/{len(self._verdicts)}] {name}", flush=True)
                self._reaching[name] = self._trace(self._files.get(name, []))
            yield sorted(self._reaching[name].get(number, []), key=self._durations_s.__getitem__)

    def _trace(self, tests: list[pytest.Item]) -> dict[int, list[pytest.Item]]:
        """Run `tests` without a mutation. Return the passing ones that reach each mutation."""
        logs = {test: self._plan.scratch / f"reached-{id(test)}" for test in tests}
        reaching: dict[int, list[pytest.Item]] = {}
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
                    for number in set(map(int, logs[test].read_text().split())):
                        reaching.setdefault(number, []).append(test)
            tests = tests[len(results) :]
        return reaching

    def _passes_alone(self, test: pytest.Item) -> bool:
        """Check a test that has just failed. It may be flaky, or depend on an earlier test."""
        self._check_time_limit()
        if test in self._killers:
            return True
        [(_, outcome, _)] = run_forked([test], lambda _: None, self._left_s)
        self._check_time_limit()
        if outcome is not Outcome.PASSED:
            self._unreliable.add(test)
        return outcome is Outcome.PASSED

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
    run = MutationRun(pickle.loads(Path(os.environ[PLAN_VARIABLE]).read_bytes()), session.items)
    run.run()
    session.testsfailed = int(not run.report())
    return True
