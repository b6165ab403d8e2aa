"""List the packages, and record the Git revision and the date in every build.

All other settings are in pyproject.toml.
"""

import os
import time
from pathlib import Path
from runpy import run_path

from setuptools import find_packages, setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist


def write_revision(root: str) -> None:
    revision = run_path("svcmesh/revision.py")["revision"]()
    Path(root, "svcmesh/REVISION").write_text(f"{revision}\n")


def write_build_date(root: str) -> None:
    built_utc = time.gmtime(float(os.environ.get("SOURCE_DATE_EPOCH") or time.time()))
    Path(root, "svcmesh/BUILD_DATE").write_text(time.strftime("%Y-%m-%dT%H:%M:%SZ\n", built_utc))


class BuildPy(build_py):
    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            write_revision(self.build_lib)
            write_build_date(self.build_lib)


class Sdist(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        write_revision(base_dir)


setup(
    packages=[
        *find_packages(include=["gossip*", "dnsserver*", "svcmesh", "svcmesh.*"]),
        # These have only data files.
        *("svcmesh.simulate.scenarios", "svcmesh.ui.files"),
        # `cli` is installed under a name that cannot collide with a project's own module.
        *(f"svcmesh_{name}" for name in find_packages(include=["cli", "cli.*"])),
    ],
    package_dir={"svcmesh_cli": "cli"},
    cmdclass={"build_py": BuildPy, "sdist": Sdist},
)
