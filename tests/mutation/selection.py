"""Choose the source lines to mutate and the test files to run. Paths are relative to the root."""

import os
import re
import subprocess
from collections.abc import Collection, Iterable
from pathlib import Path

SOURCE_PACKAGES = ("cli", "dnsserver", "gossip", "svcmesh")
ALL_LINES = range(1, 1_000_000)

Lines = dict[str, list[range]]
"""Line numbers by source file."""


class SelectionError(Exception):
    """An argument names a file or a revision that does not exist."""


def git(*arguments: str) -> str:
    done = subprocess.run(["git", *arguments], capture_output=True, text=True)
    if done.returncode:
        raise SelectionError(f"git {arguments[0]} failed: {done.stderr.strip()}")
    return done.stdout


def changed_lines(revision: str) -> Lines:
    """Return the source lines that changed since `revision`, including uncommitted ones."""
    base = git("merge-base", revision, "HEAD").strip()
    options = ("--unified=0", "--find-renames", "--no-prefix", "--no-color", "--no-ext-diff")
    lines: Lines = {}
    for line in git("diff", *options, base, "--", *SOURCE_PACKAGES).splitlines():
        if line.startswith("+++ "):
            ranges = lines.setdefault(line.removeprefix("+++ "), [])
        elif hunk := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", line):
            ranges.append(range(int(hunk[1]), int(hunk[1]) + int(hunk[2] or 1)))
    untracked = git("ls-files", "--others", "--exclude-standard", "--", *SOURCE_PACKAGES)
    lines |= {path: [ALL_LINES] for path in untracked.splitlines()}
    return {path: ranges for path, ranges in lines.items() if path.endswith(".py")}


def named_lines(names: Iterable[str]) -> Lines:
    """Return the lines for names of the form DIRECTORY, FILE, FILE:LINE or FILE:FIRST-LAST."""
    lines: Lines = {}
    for name in names:
        path, first, last = re.fullmatch(r"(.*?)(?::(\d+)(?:-(\d+))?)?", name).groups()
        numbers = range(int(first), int(last or first) + 1) if first else ALL_LINES
        for file in python_files(path, "*.py"):
            if Path(file).parts[0] not in SOURCE_PACKAGES:
                raise SelectionError(f"{file} is not in {', '.join(SOURCE_PACKAGES)}")
            lines.setdefault(file, []).append(numbers)
    return lines


def python_files(name: str, pattern: str) -> list[str]:
    """Return the file `name`, or the files that match `pattern` below the directory `name`."""
    path = Path(os.path.relpath(name))
    if path.is_dir():
        return sorted(map(str, path.rglob(pattern)))
    if path.suffix != ".py" or not path.exists():
        raise SelectionError(f"{name} is not a Python file or a directory")
    return [str(path)]


def choose_test_files(sources: Collection[str], names: Collection[str]) -> dict[str, list[str]]:
    """Return for each source the test files in `names`, or else those near any of `sources`.

    The nearest come first.
    """
    files = [file for name in names or ["tests"] for file in python_files(name, "test_*.py")]
    distances = {}
    for file in sorted(files, key=os.path.getsize):
        imported = set(re.findall(r"^from (\S+) import", Path(file).read_text(), re.MULTILINE))
        by_source = {each: _distance(Path(file), imported, Path(each)) for each in sources}
        if names or min(by_source.values()) < _FAR:
            distances[file] = by_source
    return {each: sorted(distances, key=lambda file: distances[file][each]) for each in sources}


_FAR = 4


def _distance(test: Path, imported: set[str], source: Path) -> int:
    """Rank how likely `test`, which imports the modules `imported`, is to cover `source`."""
    is_beside = test.parent == "tests" / source.parent
    is_importer = ".".join(source.with_suffix("").parts) in imported
    is_namesake = test.stem.startswith(f"test_{source.stem}")
    # The tests of a package may be in one file or directory above the mirrored one.
    is_above = "tests" / source.parent.parent == test.parent and source.parent.name in test.stem
    if is_namesake and (is_beside or is_importer):
        return 0
    if is_beside:
        return 1 if is_importer else 2
    return 3 if is_importer or is_above else _FAR
