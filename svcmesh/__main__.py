"""Entry point for `python -m svcmesh`. It runs the command line, which is a separate package."""

from runpy import run_module

run_module("svcmesh_cli", run_name="__main__")
