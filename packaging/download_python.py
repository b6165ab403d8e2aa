"""Installs conda-forge's Python: `download_python.py VERSION DIRECTORY [PACKAGE...]`.

The Makefile runs this with the system's Python, if that is too old for svcmesh.
"""

import asyncio
import os
import sys

from rattler import VirtualPackage, install, solve


async def main(version: str, directory: str, *others: str) -> None:
    specs = [f"python={version}", *others]
    packages = await solve(["conda-forge"], specs, virtual_packages=VirtualPackage.detect())
    await install(packages, directory, show_progress=False)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
    # On a busy machine, rattler's threads can abort the process while the interpreter shuts down.
    os._exit(0)
