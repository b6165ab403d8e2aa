"""Defaults that both the help of `svcmesh init` and its steps need."""

from typing import Final

DEFAULT_DATA_DIR: Final = "/var/lib/svcmesh"
