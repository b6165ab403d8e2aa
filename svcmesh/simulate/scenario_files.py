"""Scenarios as files: TOML or JSON of the same shape (`docs/simulator.md`).

Unknown keys are errors, with the keys that are known: a setting that is spelled wrong would
otherwise be one that was never tried.
"""

import tomllib
from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from importlib.resources import files
from math import isfinite
from pathlib import Path
from typing import Any, Final, TypeVar, get_type_hints

from gossip.config import GossipConfig, SerfConfig, SwimConfig, lan, local, wan
from gossip.errors import ConfigError as GossipConfigError
from svcmesh.errors import ConfigError
from svcmesh.lib.files import SCENARIO_FILE, read_limited
from svcmesh.lib.json_text import parse_json
from svcmesh.lib.text_decoding import decode_strictly, with_line_feeds
from svcmesh.simulate.network import Link
from svcmesh.simulate.scenario import (
    Action,
    CatalogWrite,
    Expectations,
    Fault,
    Scenario,
    Start,
    Write,
)

E = TypeVar("E", Start, Action, Write)
T = TypeVar("T", Fault, CatalogWrite)


PROFILES: Final = {"lan": lan, "wan": wan, "local": local}
_SCENARIO_KEYS: Final = (
    "name", "description", "members", "duration_s", "seed", "seeds", "start", "joining_s",
    "sample_s", "network", "gossip", "fault", "catalog", "expect",
)  # fmt: skip
_LINK_KEYS: Final = ("latency_ms", "latency_tail_ms", "loss", "duplicate")
_FAULT_KEYS: Final = (
    "do", "at_s", "for_s", "every_s", "until_s", "members", "choose_again", "within_s",
)  # fmt: skip
_WRITE_KEYS: Final = tuple(f.name for f in fields(CatalogWrite))
_EXPECT_KEYS: Final = tuple(f.name for f in fields(Expectations))

_EXPECTED: Final[Mapping[object, str]] = {
    bool: "true or false", int: "an integer", float: "a number", float | None: "a number",
    str: "a text",
}  # fmt: skip
"""What a field of a type takes, in words."""

# What a parser gives, before its keys and types have been looked at.
TomlTable = Mapping[str, Any]


def builtin_names() -> list[str]:
    """The scenarios that come with the program."""
    folder = files("svcmesh.simulate") / "scenarios"
    return sorted(f.name.removesuffix(".toml") for f in folder.iterdir() if f.name[-5:] == ".toml")


def load(name_or_path: str) -> Scenario:
    """Read a built-in scenario by name, or a file.

    Raises:
        ConfigError: There is no such scenario, it cannot be read, or something in it is wrong.
    """
    if name_or_path in builtin_names():
        text = (files("svcmesh.simulate") / "scenarios" / f"{name_or_path}.toml").read_text()
        return parse(tomllib.loads(text), name=name_or_path)
    path = Path(name_or_path)
    try:
        text = with_line_feeds(decode_strictly(read_limited(path, SCENARIO_FILE)))
        table = parse_json(text) if path.suffix.lower() == ".json" else tomllib.loads(text)
    except FileNotFoundError:
        names = ", ".join(builtin_names())
        raise ConfigError(f"no scenario and no file {path}; there are {names}") from None
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(f"{path}: {error}") from error
    try:
        return parse(table, name=path.stem)
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from None


def parse(table: object, *, name: str) -> Scenario:
    """Check an unpacked file; it is called `name` unless it says otherwise.

    Raises:
        ConfigError: Something in it is wrong.
    """
    top = _table(table, "the scenario", _SCENARIO_KEYS)
    network = _table(top.get("network", {}), "network", (*_LINK_KEYS, "service_ms"))
    try:
        return Scenario(
            **_plain(Scenario, {"name": name, **top}),
            seeds=_seeds(top),
            start=_choice(Start, top.get("start", "joined"), "start"),
            link=_link(network),
            service_s=_seconds(network, "service_ms"),
            gossip=_gossip(_table(top.get("gossip", {}), "gossip", _gossip_keys())),
            faults=_each(top, "fault", _fault),
            writes=_each(top, "catalog", _write),
            expect=Expectations(
                **_plain(Expectations, _table(top.get("expect", {}), "expect", _EXPECT_KEYS))
            ),
        )
    except GossipConfigError as error:
        raise ConfigError(f"gossip: {error}") from error


def _each(top: TomlTable, key: str, read: Callable[[object], T]) -> tuple[T, ...]:
    """Read all tables of a kind; what is wrong with one begins with its number."""
    items = top.get(key, [])
    if not isinstance(items, list):
        raise ConfigError(f"{key}: not a list; in TOML each begins with [[{key}]]")
    found: list[T] = []
    for number, item in enumerate(items, 1):
        try:
            found.append(read(item))
        except ConfigError as error:
            raise ConfigError(f"{key} {number}: {error}") from None
    return tuple(found)


def _seeds(top: TomlTable) -> tuple[int, ...]:
    if "seed" in top:
        if "seeds" in top:
            raise ConfigError("seed, seeds: one of them")
        if type(top["seed"]) is not int:
            raise ConfigError(f"seed: an integer, got {top['seed']!r}")
        return (top["seed"],)
    seeds = top.get("seeds", [])
    if not isinstance(seeds, list) or not all(type(seed) is int for seed in seeds):
        raise ConfigError(f"seeds: integers in a list, got {seeds!r}")
    return tuple(seeds) or (1,)


def _gossip_keys() -> tuple[str, ...]:
    return ("profile", *(f.name for c in (SwimConfig, SerfConfig) for f in fields(c)))


def _gossip(table: TomlTable) -> GossipConfig:
    profile = table.get("profile", "lan")
    if not isinstance(profile, str) or profile not in PROFILES:
        raise ConfigError(f"gossip: profile: one of {', '.join(PROFILES)}, got {profile!r}")
    swim, serf = PROFILES[profile](), SerfConfig()
    # Off unless asked for: they cost half of the time and decide nothing about membership.
    settings = {"coordinates": False, **table}
    swim = replace(swim, **_settings(swim, settings))
    serf = replace(serf, **_settings(serf, settings))
    return GossipConfig(swim=swim, serf=serf)


def _settings(defaults: SwimConfig | SerfConfig, table: TomlTable) -> dict[str, Any]:
    """The settings in `table` that are fields of `defaults`, of the defaults' types."""
    chosen: dict[str, Any] = {}
    for f in fields(defaults):
        if f.name not in table:
            continue
        value, kind = table[f.name], type(getattr(defaults, f.name))
        if kind is float and type(value) is int:
            value = float(value)
        if type(value) is not kind or not isfinite(value):
            raise ConfigError(f"gossip: {f.name}: {kind.__name__}, got {value!r}")
        chosen[f.name] = value
    return chosen


def _fault(item: object) -> Fault:
    action = _choice(Action, _table(item, "it", None).get("do"), "do")
    more: tuple[str, ...] = ()
    if action == Action.SLOW:
        more = ("service_ms",)
    elif action == Action.LINK:
        more = _LINK_KEYS
    table = _table(item, action, (*_FAULT_KEYS, *more))
    return Fault(
        do=action,
        **_plain(Fault, table),
        members=_members(table.get("members", 1)),
        service_s=_seconds(table, "service_ms"),
        link=_link(table) if action == Action.LINK and table.keys() & set(_LINK_KEYS) else None,
    )


def _write(item: object) -> CatalogWrite:
    table = _table(item, "it", _WRITE_KEYS)
    return CatalogWrite(
        do=_choice(Write, table.get("do"), "do"),
        **_plain(CatalogWrite, table),
        members=_members(table.get("members", 1)),
    )


def _members(value: object) -> int | float | tuple[str, ...]:
    if type(value) is int:
        return value
    if isinstance(value, str) and value.endswith("%"):
        try:
            return float(value[:-1]) / 100
        except ValueError:
            raise ConfigError(f"members: no share: {value!r}") from None
    if isinstance(value, list) and all(isinstance(name, str) for name in value) and value:
        return tuple(value)
    raise ConfigError(f'members: a number, a share as "25%", or a list of names, got {value!r}')


def _link(table: TomlTable) -> Link:
    latency = table.get("latency_ms", [0.5, 2.0])
    bounds = latency if isinstance(latency, list) else [latency, latency]
    if len(bounds) != 2 or not all(_is_number(bound) for bound in bounds):
        raise ConfigError(f"latency_ms: a number, or [least, most], got {latency!r}")
    link = Link(
        latency_s_min=bounds[0] / 1000,
        latency_s_max=bounds[1] / 1000,
        latency_tail_s=_seconds(table, "latency_tail_ms"),
        **_plain(Link, table),
    )
    if not 0 <= link.latency_s_min <= link.latency_s_max:
        raise ConfigError("latency_ms: not negative, and least before most")
    if link.latency_tail_s < 0:
        raise ConfigError("latency_tail_ms: must not be negative")
    if not (0 <= link.loss <= 1 and 0 <= link.duplicate <= 1):
        raise ConfigError("loss, duplicate: 0 to 1")
    return link


def _table(value: object, what: str, keys: tuple[str, ...] | None) -> TomlTable:
    if not isinstance(value, dict):
        raise ConfigError(f"{what}: not a table")
    if keys is not None and (unknown := [key for key in value if key not in keys]):
        raise ConfigError(f"{what}: unknown key {unknown[0]!r}; there are {', '.join(keys)}")
    return value


def _is_number(value: object) -> bool:
    return type(value) is int or (isinstance(value, float) and isfinite(value))


def _plain(kind: type, table: TomlTable) -> dict[str, Any]:
    """The values in `table` for fields of `kind` that are numbers, texts or true and false."""
    found: dict[str, Any] = {}
    for key, type_ in get_type_hints(kind).items():
        if key not in table or type_ not in _EXPECTED:
            continue
        value, is_float = table[key], type_ in (float, float | None)
        if not (_is_number(value) if is_float else type(value) is type_):
            raise ConfigError(f"{key}: {_EXPECTED[type_]}, got {value!r}")
        found[key] = float(value) if is_float else value
    return found


def _seconds(table: TomlTable, key: str) -> float:
    """A number of milliseconds, in seconds; 0 if there is none."""
    value = table.get(key, 0)
    if not _is_number(value):
        raise ConfigError(f"{key}: a number, got {value!r}")
    return float(value) / 1000


def _choice(kind: type[E], value: object, what: str) -> E:
    try:
        return kind(str(value))
    except ValueError:
        choices = ", ".join(kind)
        raise ConfigError(f"{what}: one of {choices}, got {value!r}") from None
