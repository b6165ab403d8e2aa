"""Runs `svcmesh template`."""

import sys

ADDRESS = "127.0.43.2"  # the address that `Backend` listens on


def template(*flags: str) -> list[str]:
    return [sys.executable, "-m", "svcmesh_cli", "template", f"-http-addr={ADDRESS}:8500", *flags]
