"""Run the mutation tool on a small project."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutation.selection import SelectionError, changed_lines, choose_test_files, named_lines

SOURCE = """\
def add(items):
    items.append("checked")
    items.append("unchecked")

def unused(items):
    items.clear()

def drain(items):
    while True:
        items.pop()
        if not items:
            return

def in_child(items):
    items.append("child")
"""
TESTS = """\
import subprocess, sys
from svcmesh.rules import add, drain

def test_add():
    items = []
    add(items)
    assert "checked" in items

def test_always_fails():
    add([])
    assert False

def test_drain():
    drain([1])

def test_child_process():
    code = "from svcmesh.rules import in_child; a = []; in_child(a); assert a"
    subprocess.run([sys.executable, "-c", code], check=True, cwd="/")
"""
SERVED_TESTS = """\
import subprocess, sys, pytest

@pytest.fixture(scope="session")
def ask():
    code = "import sys, svcmesh.rules as r\\nfor line in sys.stdin: print(eval(line), flush=True)"
    child = subprocess.Popen([sys.executable, "-c", code], stdin=-1, stdout=-1, text=True)
    return lambda line: print(line, file=child.stdin, flush=True) or child.stdout.readline()

def test_first(ask):
    assert ask("1")

def test_second(ask):
    assert "child" in ask("r.in_child(a := []) or a")
"""


def write(name, text=""):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def git(*arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    subprocess.run(["git", *identity, *arguments], check=True, capture_output=True)


def mutate(*arguments):
    command = [sys.executable, "-m", "tests.mutation", *arguments]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tool = Path(__file__).parent
    shutil.copytree(tool, "tests/mutation", ignore=shutil.ignore_patterns("test_*"))
    shutil.copytree(tool.parent / "support", "tests/support")
    write("tests/__init__.py")
    write("svcmesh/__init__.py")
    write("svcmesh/rules.py", SOURCE)
    write("tests/svcmesh/test_rules.py", TESTS)
    write("pytest.ini", "[pytest]\naddopts = --import-mode=importlib")
    git("init")
    git("add", "svcmesh")
    git("commit", "--no-gpg-sign", "-m", "release")


@pytest.mark.slow
def test_only_a_failure_that_the_mutation_causes_is_a_kill():
    lines = [f"svcmesh/rules.py:{each}" for each in ("1-6", "10", "15")]
    done = mutate("--timeout=3", "--files", *lines)
    assert done.returncode == 1
    for expected in (
        "Survived:\n  svcmesh/rules.py:3: delete `items.append('unchecked')`\n",
        "Not reached:\n  svcmesh/rules.py:6: delete `items.clear()`\n",
        "Timed out:\n  svcmesh/rules.py:10: delete `items.pop()` (tests/svcmesh/test_rules.py::",
        "fail without a mutation:\n  tests/svcmesh/test_rules.py::test_always_fails\n",
        "5 mutations: 2 killed, 1 survived, 1 not reached, 1 timed out, 0 unfinished",
    ):
        assert expected in done.stdout
    assert Path("svcmesh/rules.py").read_text() == SOURCE


@pytest.mark.slow
def test_failure_that_repeats_without_the_mutation_is_not_a_kill():
    second_run_fails = "def test_once():\n    add([])\n    open('marker', 'x').close()"
    write("tests/svcmesh/test_rules.py", f"from svcmesh.rules import add\n{second_run_fails}")
    done = mutate("--files", "svcmesh/rules.py:3")
    assert "test_rules.py::test_once" in done.stdout
    assert "1 mutations: 0 killed" in done.stdout


@pytest.mark.slow
def test_child_process_that_serves_several_tests_counts_for_each():
    write("tests/svcmesh/test_rules.py", SERVED_TESTS)
    assert "1 mutations: 1 killed" in mutate("--files", "svcmesh/rules.py:15").stdout


@pytest.mark.slow
def test_later_run_continues_and_a_retry_takes_only_the_survivors():
    results = "--results=results.txt"
    assert "1 mutations: 1 killed" in mutate(results, "--files", "svcmesh/rules.py:2").stdout
    options = results, "--files", "svcmesh/rules.py:2-3"
    assert "1 mutations: 0 killed, 1 survived" in mutate(*options).stdout
    write("tests/svcmesh/test_rules.py", TESTS.replace('"checked" in', '"unchecked" in'))
    assert "1 mutations: 1 killed" in mutate("--retry", *options).stdout


@pytest.mark.slow
def test_time_limit_leaves_mutations_unfinished():
    done = mutate("--files", "svcmesh", "--count=2", "--minutes=0.0001")
    assert done.returncode == 1
    assert "0 killed, 0 survived, 0 not reached, 0 timed out, 2 unfinished" in done.stdout


@pytest.mark.slow
def test_command_succeeds_if_all_mutations_of_the_changed_lines_are_killed():
    write("svcmesh/rules.py", SOURCE.replace('("checked")', '("checked")  # changed'))
    done = mutate("--since=HEAD")
    assert "1 mutations: 1 killed" in done.stdout
    assert done.returncode == 0


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux")
def test_root_cannot_write_to_system_directories_once_it_is_isolated():
    code = "import os; from tests.mutation.isolation import isolate; isolate(); "
    code += "print(os.access('/etc', os.W_OK))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    if "namespace" in done.stderr or "--make-rprivate" in done.stderr:
        pytest.skip("this host does not permit a private mount namespace, as in a chroot")
    assert done.stdout == "False\n", done.stderr
    assert os.access("/etc", os.W_OK)


def test_changed_lines_include_new_files_but_not_moved_lines():
    git("mv", "svcmesh/rules.py", "svcmesh/moved.py")
    write("svcmesh/moved.py", SOURCE.replace("clear", "sort"))
    write("svcmesh/new.py", "a = 1\n")
    lines = changed_lines("HEAD")
    assert lines.keys() == {"svcmesh/moved.py", "svcmesh/new.py"}
    assert lines["svcmesh/moved.py"] == [range(6, 7)]
    assert 1 in lines["svcmesh/new.py"][0]


@pytest.mark.parametrize(
    "name", ["svcmesh/missing.py", "tests/support/networks.py", "svcmesh/rules.py:x"]
)
def test_name_that_is_not_a_source_file_is_rejected(name):
    with pytest.raises(SelectionError, match=name):
        named_lines([name])


def test_nearest_test_files_come_first_and_unrelated_ones_only_on_request():
    write("tests/svcmesh/test_beside.py")
    write("tests/cli/test_importer.py", "from svcmesh.rules import add\n")
    write("tests/cli/test_unrelated.py")

    def chosen(*names):
        (files,) = choose_test_files(["svcmesh/rules.py"], names).values()
        return [Path(file).stem for file in files]

    assert chosen() == ["test_rules", "test_beside", "test_importer"]
    assert chosen("tests/cli") == ["test_importer", "test_unrelated"]
