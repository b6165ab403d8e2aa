"""Starting Envoy where no temporary directory is writable."""

from pathlib import Path

import pytest

from cli.commands.connect.envoy_process import run_envoy
from cli.errors import CommandError


def test_missing_temporary_directory_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
        with pytest.raises(CommandError, match="Set TMPDIR"):
            run_envoy("envoy", {}, [])
