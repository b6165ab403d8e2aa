"""Helpers that write configuration files and load them."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from svcmesh.config import AgentConfig, load_config
from svcmesh.errors import ConfigError
from tests.svcmesh.config.hosts import on_interface

Write = Callable[[str, object], Path]
"""Writes a file with the given name. Strings are written as is, and other values as JSON."""


@pytest.fixture
def write(tmp_path: Path) -> Write:
    def write_file(name: str, content: object) -> Path:
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True, parents=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    return write_file


def load(*files: Path, private: tuple[str, ...] = ("10.0.0.5",), **flags: object) -> AgentConfig:
    """Load a configuration with a data directory, on a fake host."""
    return load_config(
        {"data-dir": "/var/lib/svcmesh"} | {k.replace("_", "-"): v for k, v in flags.items()},
        files,
        addresses_of_host=lambda: [on_interface("eth0", f"{one}/24") for one in private],
        host_name=lambda: "host-1",
    )


def load_error(*files: Path, private: tuple[str, ...] = ("10.0.0.5",), **flags: object) -> str:
    with pytest.raises(ConfigError) as caught:
        load(*files, private=private, **flags)
    return str(caught.value)
