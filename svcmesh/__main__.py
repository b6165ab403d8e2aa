"""Entry point for `python -m svcmesh`. Runs `cli` by name, as this package cannot import it."""

from runpy import run_module

run_module("cli", run_name="__main__")
