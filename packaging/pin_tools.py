"""Pins the newest versions of the packages that `make test` installs: `make pins`.

Run it with the Python of `.python-version`, so that the versions exist for it. The lower bounds of
the agent's and the client's dependencies move with the pins, because no test runs older versions.
"""

import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]
HEADER = "# The versions that `make test` and `make site` install. `make pins` writes this file.\n"
KEPT_BOUNDS = ("cryptography", "google-re2")
"""See the comment in `pyproject.toml`."""


def raise_lower_bounds(versions: dict[str, str]) -> None:
    """Make both distributions require at least the given version of each run-time dependency."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    for path in (ROOT / "pyproject.toml", ROOT / "packaging/client/pyproject.toml"):
        text = path.read_text()
        for requirement in project["dependencies"] + extras["aws"] + extras["template"]:
            name = requirement.partition(">=")[0]
            if name not in KEPT_BOUNDS:
                version = versions[name.lower()]
                text = re.sub(rf'"{name}>=[^,"]+', f'"{name}>={version}', text)
        path.write_text(text)


def main() -> None:
    command = [sys.executable, "-m", "pip", "install", "--dry-run", "--ignore-installed"]
    command += ["--quiet", "--report=-", "--editable=.[dev,site]"]
    report = json.loads(subprocess.check_output(command, cwd=ROOT))  # noqa: S603 -- fixed program
    packages = [one["metadata"] for one in report["install"] if not one["is_direct"]]
    versions = {one["name"].lower(): one["version"] for one in packages}
    pins = sorted(f"{name}=={version}\n" for name, version in versions.items())
    (ROOT / "tests/constraints.txt").write_text(HEADER + "".join(pins))
    raise_lower_bounds({name.replace("_", "-"): version for name, version in versions.items()})


if __name__ == "__main__":
    main()
