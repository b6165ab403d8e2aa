"""mypy finds mistakes at the call sites of store commands, store queries and RPCs."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
from svcmesh.mesh.serving import SignLeaf
from svcmesh.net.rpc import Address, RpcPool
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.state.commands import KvDeleteCas
from svcmesh.store.state.reads import KvGet


async def commands(store: StoreClient) -> None:
    is_deleted: bool = await store.write(KvDeleteCas("key", 7))
    await store.write(KvDeleteCas("key", "7"))  # arg-type
    await store.write(KvDeleteCas("key"))  # call-arg
    (await store.write(KvDeleteCas("key", 7)))[0]  # index


async def queries(store: StoreClient) -> None:
    is_found: bool = (await store.query(KvGet("key"))).value is not None
    await store.query(KvGet(b"key"))  # arg-type
    await store.query(KvGet())  # call-arg
    (await store.query(KvGet("key"))).value[0]  # index


async def rpcs(pool: RpcPool, to: Address) -> None:
    leaf: bytes = await pool.call(to, SignLeaf("web", b"key", False), timeout_s=1)
    await pool.call(to, SignLeaf("web", "key", False), timeout_s=1)  # arg-type
    await pool.call(to, SignLeaf("web", b"key"), timeout_s=1)  # call-arg
    (await pool.call(to, SignLeaf("web", b"key", False), timeout_s=1)).pem  # attr-defined


async def returns_text(request: SignLeaf, timeout_s: float) -> str:
    return ""


SignLeaf.handled_by(returns_text)  # arg-type
"""


@pytest.mark.slow
def test_wrong_argument_missing_argument_and_misused_result_are_reported(tmp_path: Path) -> None:
    path = tmp_path / "call_sites.py"
    path.write_text(PROGRAM)
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--follow-imports=silent", str(path)],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
    )
    reported = re.findall(r"call_sites\.py:(\d+): error: .*\[([a-z-]+)\]$", checked.stdout, re.M)
    planted = [
        (str(number), line.partition("# ")[2])
        for number, line in enumerate(PROGRAM.splitlines(), start=1)
        if "# " in line
    ]
    assert reported == planted, checked.stdout + checked.stderr
