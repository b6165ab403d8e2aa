"""Record the Git revision in every build. All other build settings are in pyproject.toml."""

from pathlib import Path
from runpy import run_path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist


def write_revision(root: str) -> None:
    revision = run_path("svcmesh/revision.py")["revision"]()
    Path(root, "svcmesh/REVISION").write_text(f"{revision}\n")


class BuildPy(build_py):
    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            write_revision(self.build_lib)


class Sdist(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        write_revision(base_dir)


setup(cmdclass={"build_py": BuildPy, "sdist": Sdist})
