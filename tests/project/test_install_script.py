"""`.ci/install`, which `make cluster` runs on a fresh machine."""

import os
import subprocess
from pathlib import Path

SCRIPT = Path(__file__).parents[2] / ".ci" / "install"


def install(tmp_path, apt_status):
    script = SCRIPT.read_text().replace("sleep 5", "true")
    for directory in ("/etc/init.d", "/lib/systemd/system"):
        assert directory in script
        script = script.replace(directory, str(tmp_path / "missing"))
    stub = tmp_path / "apt-get"
    stub.write_text(f'#!/bin/sh\necho "$@" | tee "$0.log"\nexit {apt_status}\n')
    stub.chmod(0o755)
    return subprocess.run(
        ["bash", "-c", script, "install", "some-package"],
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
    )


def test_packages_are_installed_on_a_system_without_service_directories(tmp_path: Path) -> None:
    result = install(tmp_path, apt_status=0)
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
    assert (tmp_path / "apt-get.log").read_text().endswith("--no-install-recommends some-package\n")


def test_failed_installation_prints_the_output_of_apt(tmp_path):
    result = install(tmp_path, apt_status=100)
    assert result.returncode == 1
    assert "update -q" in result.stderr
