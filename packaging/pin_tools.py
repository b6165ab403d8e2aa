"""Pins the newest versions of the packages that `make test` installs: `make pins`.

Run it with the Python of `.python-version`, so that the versions exist for it.
"""

import json
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
HEADER = "# The versions that `make test` and `make site` install. `make pins` writes this file.\n"


def main() -> None:
    command = [sys.executable, "-m", "pip", "install", "--dry-run", "--ignore-installed"]
    command += ["--quiet", "--report=-", "--editable=.[dev,site]"]
    report = json.loads(subprocess.check_output(command, cwd=ROOT))  # noqa: S603 -- fixed program
    packages = [one["metadata"] for one in report["install"] if not one["is_direct"]]
    pins = sorted(f"{one['name'].lower()}=={one['version']}\n" for one in packages)
    (ROOT / "tests/constraints.txt").write_text(HEADER + "".join(pins))


if __name__ == "__main__":
    main()
