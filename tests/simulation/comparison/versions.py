"""Scores schedules with the agent of a commit or of the working tree, and saves the scores."""

import hashlib
import json
import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import click

from tests.simulation.kernel.patches import PACKAGES

ROOT = Path(__file__).parents[3]


class IncompleteRunError(Exception):
    """A schedule did not run to its end, and so has no score."""


@contextmanager
def open_version(commit, scores_file):
    """Yield the `Version` of `commit`, or of the working tree if that is None."""
    with tempfile.TemporaryDirectory(prefix=f"version-{os.getpid()}-") as directory:
        tree = _extract(commit, Path(directory)) if commit else ROOT
        command = [sys.executable, "-m", "tests.simulation.comparison.worker", tree]
        with subprocess.Popen(
            command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as worker:
            yield Version(commit or "the working tree", _source_hash(tree), worker, scores_file)


class Version:
    """One version of the agent. Its saved scores stay valid until its source changes."""

    def __init__(self, name, source_hash, worker, scores_file):
        self._name, self._source_hash = name, source_hash
        self._worker, self._file = worker, scores_file
        lines = scores_file.read_text().splitlines() if scores_file and scores_file.exists() else []
        self._saved = {tuple(key): score for *key, score in map(json.loads, lines)}

    def score(self, schedule, seed, *, prints_log=False):
        """Return the score of `schedule` with the timing of `seed`."""
        key = self._source_hash, schedule, seed
        if key in self._saved and not prints_log:
            return self._saved[key]
        print(json.dumps([schedule, seed, prints_log]), file=self._worker.stdin, flush=True)
        if not (response := self._worker.stdout.readline()):
            raise click.ClickException(f"the simulation cannot run the agent of {self._name}")
        score = json.loads(response)
        if "error" in score:
            raise IncompleteRunError(f"on {self._name}: {score['error']}")
        if self._file:
            with self._file.open("a") as file:
                print(json.dumps([*key, score]), file=file)
        return score


def _extract(commit, directory):
    done = subprocess.run(["git", "-C", ROOT, "archive", commit, *PACKAGES], capture_output=True)
    if done.returncode:
        raise click.ClickException(f"cannot read {commit}: {done.stderr.decode().strip()}")
    subprocess.run(["tar", "-x", "-C", directory], input=done.stdout, check=True)
    return directory


def _source_hash(tree):
    digest = hashlib.sha256()
    for package in PACKAGES:
        for path in sorted((tree / package).rglob("*.py")):
            digest.update(bytes(path.relative_to(tree)) + path.read_bytes())
    return digest.hexdigest()[:16]
