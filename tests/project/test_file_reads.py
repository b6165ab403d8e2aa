"""Whole files are read through `svcmesh.lib.files`, which enforces a size limit."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("cli", "dnsserver", "gossip", "svcmesh")
PACKAGE_DATA_READERS = {
    "cli/commands/init/single_file.py": 2,
    "svcmesh/revision.py": 2,
    "svcmesh/simulate/scenario_files.py": 1,
    "svcmesh/ui/page.py": 2,
    "svcmesh/integrations/xds/encoding.py": 1,
}
"""The number of reads of files that ship with the package, whose size is known."""

READS_ALL = {"read_text", "read_bytes", "readlines", "readall"}
PARSES_ALL = {"json.load", "tomllib.load"}
MAY_READ = re.compile("|".join([*READS_ALL, r"\.load\(", r"open\(", "stdin"]))
"""Finds the few files that are worth parsing."""


def is_open_call(node: ast.expr) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func).endswith("open")


def unlimited_reads(source: str) -> Iterator[int]:
    """Yield the lines that read a file or standard input to its end."""
    if not MAY_READ.search(source):
        return
    nodes = [*ast.walk(ast.parse(source))]
    files = {"sys.stdin", "sys.stdin.buffer"}
    for node in nodes:
        match node:
            case (
                ast.withitem(context_expr=value, optional_vars=ast.expr() as name)
                | ast.Assign(value=value, targets=[name])
            ) if is_open_call(value):
                files.add(ast.unparse(name))

    def is_file(node: ast.expr) -> bool:
        return is_open_call(node) or ast.unparse(node) in files

    for node in nodes:
        match node:
            case ast.Call(func=ast.Attribute(value=owner, attr=method) as function, args=args):
                # msgpack's `read_bytes` takes a size.
                has_size = bool(args) and method != "read_text"
                reads_file = method in ("read", "readline") and is_file(owner)
                if (method in READS_ALL or reads_file) and not has_size:
                    yield node.lineno
                if ast.unparse(function) in PARSES_ALL:
                    yield node.lineno
            case ast.For(iter=lines) | ast.comprehension(iter=lines) if is_file(lines):
                yield lines.lineno


def test_no_file_is_read_without_a_size_limit() -> None:
    found = {
        name: lines
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if len(lines := [*unlimited_reads(path.read_text())])
        > PACKAGE_DATA_READERS.get(name := str(path.relative_to(ROOT)), 0)
    }
    assert found == {}, "use read_limited or read_stream from svcmesh.lib.files"


@pytest.mark.parametrize(
    ("source", "is_unlimited"),
    [
        ("path.read_bytes()", True),
        ("path.read_text('ascii')", True),
        ("sys.stdin.buffer.read()", True),
        ("open(path).read()", True),
        ("with path.open() as file: file.read()", True),
        ("file = open(path)\nfor line in file: pass", True),
        ("json.load(file)", True),
        ("with path.open() as file: file.read(10)", False),
        ("response.read()", False),
    ],
)
def test_check_recognizes_unlimited_reads(source: str, is_unlimited: bool) -> None:
    assert any(unlimited_reads(source)) is is_unlimited
