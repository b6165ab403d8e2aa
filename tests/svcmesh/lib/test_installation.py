"""An agent whose program files were deleted."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from svcmesh.lib import installation
from svcmesh.lib.installation import installation_failures, is_caused_by_missing_files
from svcmesh.services import probes


def test_deleted_files_are_reported_and_explain_any_error(tmp_path, monkeypatch):
    assert installation_failures() == {}
    assert not is_caused_by_missing_files(FileNotFoundError())
    monkeypatch.setattr(installation, "__file__", str(tmp_path / "deleted.py"))
    assert installation_failures()["program files"].endswith("restart the agent")
    assert is_caused_by_missing_files(FileNotFoundError())


@pytest.mark.slow
def test_preloading_covers_every_lazy_import_of_the_probes():
    source = "".join(path.read_text() for path in Path(probes.__file__).parent.glob("*.py"))
    lazy = set(
        re.findall(
            r'(?:^ +from (?=\S+ import)|^ +import |import_in_thread\(")([\w.]+)', source, re.M
        )
    )
    program = (
        "import sys, svcmesh.agent.process; from svcmesh.services.probes.preloading import *;"
        "preload_probes(runs_commands=True); print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "svcmesh.services.probes.grpc_call" in lazy
    assert lazy - set(loaded) == set()
