"""Entry point for `python -m svcmesh`. It runs the command line, which is a separate package."""

import sys
from importlib.util import find_spec
from runpy import run_module

if find_spec("svcmesh_cli") is None:
    sys.exit(
        "The svcmesh command is not installed for this Python. In a clone, run `make cluster` to "
        "try it, or `pipx install --python python3.14 .` to install it."
    )

run_module("svcmesh_cli", run_name="__main__")
