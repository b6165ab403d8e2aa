"""Creates certificates with the `tls` command, and the settings that use them."""

import os
import subprocess
import sys
from pathlib import Path

from tests.interop.processes import PATIENCE_S

SVCMESH = [sys.executable, "-m", "svcmesh_cli"]
CERTIFICATES = """
ca_file = "{folder}/consul-agent-ca.pem"
cert_file = "{folder}/dc1-{kind}-consul-0.pem"
key_file = "{folder}/dc1-{kind}-consul-0-key.pem"
"""


def run_tls(program: list[str], folder: Path, *arguments: str) -> None:
    folder.mkdir(exist_ok=True)
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    subprocess.run(
        [*program, "tls", *arguments],
        cwd=folder,
        env=environment,
        check=True,
        capture_output=True,
        timeout=PATIENCE_S,
    )
