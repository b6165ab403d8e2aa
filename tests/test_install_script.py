"""`.ci/install`, which `make cluster` runs on a fresh machine."""

import os
import subprocess
from pathlib import Path

SCRIPT = Path(__file__).parent.parent / ".ci" / "install"


def test_packages_are_installed_on_a_system_without_service_directories(tmp_path: Path) -> None:
    script = SCRIPT.read_text()
    for directory in ("/etc/init.d", "/lib/systemd/system"):
        assert directory in script
        script = script.replace(directory, str(tmp_path / "missing"))
    stub = tmp_path / "apt-get"
    stub.write_text('#!/bin/sh\necho "$@"\n')
    stub.chmod(0o755)
    result = subprocess.run(
        ["bash", "-c", script, "install", "some-package"],
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert result.stdout.endswith("--no-install-recommends some-package\n")
