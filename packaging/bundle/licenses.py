"""Prints THIRD-PARTY-LICENSES. Usage: `licenses.py CONDA_PREFIX SITE_PACKAGES`."""

import json
import re
import sys
from collections.abc import Iterable, Iterator
from importlib.metadata import distributions
from pathlib import Path

INTRODUCTION = """\
svcmesh is under the Apache License 2.0. This build includes the following software, unmodified
except that unused files and debugging symbols were removed. Each entry says where its source is.

Some of it contains other libraries: google-re2 has Abseil (Apache License 2.0), and cryptography
has its own OpenSSL. The Rust libraries in cryptography and orjson are listed with their licenses
in lib/python3.*/site-packages/*.dist-info/sboms.
"""
LICENSE_FILE = re.compile(r"\.dist-info/(licenses/|LICEN[CS]E|COPYING|NOTICE)", re.IGNORECASE)
GCC_LIBRARIES = ("libgcc", "libstdcxx")


def entry(name: str, version: str, source: str, files: Iterable[Path]) -> str:
    texts = [file.read_text("utf-8").strip() for file in sorted(files) if file.is_file()]
    if not texts:
        sys.exit(f"{name} {version} has no license file")
    return "\n\n".join([f"{'=' * 80}\n{name} {version}\nSource: {source}", *texts]) + "\n"


def conda_entries(prefix: Path) -> Iterator[str]:
    records = [json.loads(path.read_text()) for path in sorted(prefix.glob("conda-meta/*.json"))]
    # The license texts are in conda's package cache, not in the environment.
    packages = {record["name"]: Path(record["extracted_package_dir"]) for record in records}
    gpl = packages.pop("readline") / "info/licenses/COPYING"
    for name, package in packages.items():
        index = json.loads((package / "info/index.json").read_text())
        source = f"named by the recipe in conda-forge's package {package.name}"
        files = [*package.glob("info/licenses/**/*")]
        if name in GCC_LIBRARIES:
            source = f"GCC {index['version']}, https://gcc.gnu.org/releases.html"
            files = [gpl, *package.glob("share/licenses/*/RUNTIME.LIBRARY.EXCEPTION")]
        yield entry(name, index["version"], source, files)


def wheel_entries(site: str) -> Iterator[str]:
    for wheel in sorted(distributions(path=[site]), key=lambda wheel: wheel.name.lower()):
        files = [Path(file.locate()) for file in wheel.files if LICENSE_FILE.search(str(file))]
        source = f"the release {wheel.name} {wheel.version} in the Python Package Index"
        yield entry(wheel.name, wheel.version, source, files)


if __name__ == "__main__":
    sections = [INTRODUCTION, *conda_entries(Path(sys.argv[1])), *wheel_entries(sys.argv[2])]
    sys.stdout.buffer.write("\n".join(sections).encode())
