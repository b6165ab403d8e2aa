"""Pins the newest interpreter and dependencies of the release artifacts: `make pins`."""

import json
import os
import subprocess
import sys
import tempfile
import tomllib
from collections import defaultdict
from hashlib import sha256
from pathlib import Path

PACKAGING = Path(__file__).parents[1]
PYTHON = (PACKAGING.parent / ".python-version").read_text().strip()
GLIBC_MINOR = 28
CONDA_PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
CONDA_PACKAGES = (
    *("python", "openssl", "libexpat", "libffi", "libgcc", "libmpdec", "libstdcxx", "libzlib"),
    # Not bundled. It has the text of the GPL, which the packages libgcc and libstdcxx lack.
    "readline",
)
HEADER = "# Pinned inputs of `make dist`. `make pins` writes this file.\n"


def pin_interpreter(platform: str, work: Path) -> str:
    """Return a line with the name, version, build and SHA-256 of each conda-forge package."""
    command = ["micromamba", "create", "--dry-run", "--json", f"--platform={platform}"]
    command += ["--override-channels", "--channel=conda-forge", f"--root-prefix={work}"]
    command += ["--name=interpreter", f"python={PYTHON}", "libstdcxx"]
    environment = os.environ | {"CONDA_OVERRIDE_GLIBC": f"2.{GLIBC_MINOR}"}
    solution = json.loads(subprocess.check_output(command, env=environment))  # noqa: S603 -- fixed program
    packages = {package["name"]: package for package in solution["actions"]["LINK"]}
    line = "{name} {version} {build} {sha256}\n"
    return "".join(line.format_map(packages[name]) for name in CONDA_PACKAGES)


def pin_wheels(requirements: list[str], work: Path) -> str:
    """Return a requirements file with the hash of one wheel per package and architecture."""
    hashes: dict[str, set[str]] = defaultdict(set)
    for machine in CONDA_PLATFORMS:
        wheels = Path(tempfile.mkdtemp(dir=work))
        # pip does not derive the tags of older glibc versions from the newest one.
        tags = [*(f"manylinux_2_{minor}" for minor in range(GLIBC_MINOR, 16, -1)), "manylinux2014"]
        command = [sys.executable, "-m", "pip", "download", "--quiet", f"--dest={wheels}"]
        command += ["--only-binary=:all:", f"--python-version={PYTHON}"]
        command += [f"--platform={tag}_{machine}" for tag in tags]
        subprocess.run([*command, *requirements], check=True)  # noqa: S603 -- fixed program
        for wheel in wheels.iterdir():
            name, version, *_ = wheel.name.lower().split("-")
            digest = sha256(wheel.read_bytes()).hexdigest()
            hashes[f"{name.replace('_', '-')}=={version}"].add(f"--hash=sha256:{digest}")
    return "".join(" \\\n    ".join([pin, *sorted(hashes[pin])]) + "\n" for pin in sorted(hashes))


def main(work: Path) -> None:
    settings = tomllib.loads((PACKAGING.parent / "pyproject.toml").read_text())
    project = settings["project"]
    extras = project["optional-dependencies"]
    dependencies = project["dependencies"] + extras["aws"] + extras["template"]
    files = {
        "requirements.txt": pin_wheels(dependencies, work),
        "bundle/build-requirements.txt": pin_wheels(settings["build-system"]["requires"], work),
    }
    for machine, platform in CONDA_PLATFORMS.items():
        files[f"bundle/interpreter-{machine}.txt"] = pin_interpreter(platform, work)
    # conda-forge builds for arm64 later, so a security fix may be missing there.
    amd64, arm64 = (
        files[f"bundle/interpreter-{name}.txt"].splitlines() for name in CONDA_PLATFORMS
    )
    for (name, version, *_), (_, other, *_) in zip(
        map(str.split, amd64), map(str.split, arm64), strict=True
    ):
        if version != other:
            sys.stderr.write(f"Warning: {name} is {version} for amd64, but {other} for arm64\n")
    for name, pins in files.items():
        (PACKAGING / name).write_text(HEADER + pins)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory))
