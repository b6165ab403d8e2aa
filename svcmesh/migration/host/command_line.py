"""Reads the command line of a Consul agent, and writes settings as HCL. No I/O.

The svcmesh agent accepts the same flags, so its table of settings translates them.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.config.settings.agent import BY_FLAG, BY_PATH
from svcmesh.config.sources import read_flags
from svcmesh.config.unsupported import UNSUPPORTED_BY_FLAG
from svcmesh.config.values import Kind, Value, value_text
from svcmesh.errors import ConfigError
from svcmesh.lib.redaction import MASK

_OTHER_SOURCES: Final = ("config-file", "config-format", "hcl", "dev")
"""Flags that add settings, or change which files Consul reads."""


class CommandLine(Struct, frozen=True):
    """The flags of a Consul agent."""

    config_dir: Path
    settings: Mapping[str, Value]
    """The settings that the other flags stand for, by path."""
    notes: Sequence[str]
    """A message for each flag that is not in `settings`."""


def parse_command_line(arguments: Sequence[str]) -> CommandLine:
    """Parse `consul agent ...`, which must read all its files from one directory.

    Raises:
        ConfigError: A setting would be missed, or svcmesh does not support a flag.
    """
    if [*arguments[1:2]] != ["agent"]:
        raise ConfigError("the main process of Consul's unit is not `consul agent`")
    flags: dict[str, list[str]] = {}
    for name, value in _split_flags(arguments[2:]):
        flags.setdefault(name, []).append(value)
    if other := next((name for name in _OTHER_SOURCES if name in flags), None):
        raise ConfigError(f"Consul runs with -{other}, so one directory lacks some of its settings")
    directories = [*map(Path, flags.pop("config-dir", ()))]
    if len(directories) != 1 or not directories[0].is_absolute():
        raise ConfigError("Consul does not run with exactly one -config-dir that is absolute")
    source = read_flags(
        {name: values if _is_repeatable(name) else values[-1] for name, values in flags.items()}
    )
    return CommandLine(directories[0], source.values, source.warnings)


def _split_flags(arguments: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each flag, by the rules of Go's `flag` package."""
    remaining = iter(arguments)
    for argument in remaining:
        if not argument.startswith("-"):
            raise ConfigError("Consul's command line has an argument that is not a flag")
        name, has_value, value = argument.lstrip("-").partition("=")
        if not has_value:
            value = "true" if _is_boolean(name) else next(remaining, "")
        yield name, value


def _is_boolean(flag: str) -> bool:
    if flag in BY_FLAG:
        return BY_FLAG[flag].kind is Kind.BOOLEAN
    return flag == "dev" or (flag in UNSUPPORTED_BY_FLAG and UNSUPPORTED_BY_FLAG[flag].flag_is_bool)


def _is_repeatable(flag: str) -> bool:
    return flag in BY_FLAG and BY_FLAG[flag].kind in (Kind.STRINGS, Kind.STRING_MAP)


def without_secrets(settings: Mapping[str, Value]) -> dict[str, Value]:
    """Mask secret settings, and the options of cloud auto-join, which can be credentials."""
    masked = dict(settings)
    for path, value in settings.items():
        if BY_PATH[path].is_secret:
            masked[path] = MASK
        elif isinstance(value, tuple):
            masked[path] = tuple(MASK if "=" in item else item for item in value)
    return masked


def settings_hcl(settings: Mapping[str, object]) -> list[str]:
    """Return lines of HCL for settings by path. Each group, such as `ports`, gets one line."""
    lines: dict[str, str] = {}
    groups: dict[str, list[str]] = {}
    for path, value in settings.items():
        group, _, name = path.rpartition(".")
        line = f"{name} = {_value_hcl(value)}"
        if group:  # A file may have each block only once.
            groups.setdefault(group, []).append(line)
            line = f"{group} {{ {', '.join(groups[group])} }}"
        lines[group or name] = line
    return [*lines.values()]


def _value_hcl(value: object) -> str:
    if isinstance(value, dict):
        pairs = (f"{_value_hcl(key)} = {_value_hcl(inner)}" for key, inner in value.items())
        return f"{{ {', '.join(pairs)} }}"
    return json.dumps(value_text(value) if isinstance(value, float) else value, ensure_ascii=False)
