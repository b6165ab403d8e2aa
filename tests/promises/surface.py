"""Describe and compare the public API: Python names, commands, flags, settings and routes."""

import asyncio
import contextlib
import dataclasses
import enum
import importlib
import inspect
import io
import re
from collections.abc import Iterator
from typing import Any

from cli.main import main
from svcmesh.config.settings.agent import SETTINGS
from tests.svcmesh.api.client import all_endpoints

PACKAGES = ("svcmesh.client", "svcmesh.testing", "gossip", "dnsserver")
SHOWN_DUNDERS = ("__enter__", "__aenter__", "__iter__", "__aiter__")


def parameters(thing: Any) -> list[Any] | None:  # any exported object
    """Return each parameter's name, kind and whether it has a default; None if unavailable."""
    try:
        found = inspect.signature(thing).parameters.values()
    except TypeError, ValueError:
        return None
    return [
        [p.name, p.kind.name, p.default is not p.empty]
        for p in found
        if p.name not in {"self", "cls"}
    ]


def members(owner: type) -> dict[str, object]:
    found: dict[str, object] = {}
    for name in dir(owner):
        is_inherited = (hasattr(BaseException, name) and issubclass(owner, BaseException)) or (
            hasattr(tuple, name)
            and issubclass(owner, tuple)
            and name not in getattr(owner, "_fields", ())
        )
        if is_inherited or (name.startswith("_") and name not in SHOWN_DUNDERS):
            continue
        value = inspect.getattr_static(owner, name)
        value = getattr(value, "__func__", value)
        found[name] = parameters(value) if callable(value) else "value"
    for name in getattr(owner, "__annotations__", {}):
        if not name.startswith("_"):
            found.setdefault(name, "value")
    return found


def describe(thing: object) -> dict[str, object]:
    if inspect.isclass(thing):
        is_plain = issubclass(thing, enum.Enum) or getattr(thing, "_is_protocol", False)
        return {
            "new": None if is_plain else parameters(thing),
            "members": members(thing),
            # Callers may rely on `dataclasses.replace` and `asdict`.
            "dataclass": dataclasses.is_dataclass(thing),
        }
    return {"call": parameters(thing)} if callable(thing) else {"value": True}


def commands() -> dict[str, list[str]]:
    """Return the flags of every command, parsed from its `-help` output."""
    found, todo = {}, [()]
    while todo:
        path = todo.pop()
        written = io.BytesIO()
        with contextlib.redirect_stdout(io.TextIOWrapper(written, write_through=True)):
            main([*path, "-help"])
            text = written.getvalue().decode()
        found[" ".join(path)] = sorted(set(re.findall(r"^\s+-{1,2}([a-z][\w-]+)", text, re.M)))
        _, _, listed = text.partition("Available commands are:" if not path else "Subcommands:")
        todo += [(*path, name) for name in re.findall(r"^    ([a-z][\w-]*)  ", listed, re.M)]
    return found


def surface() -> dict[str, object]:
    python = {}
    for package in PACKAGES:
        module = importlib.import_module(package)
        python[package] = {name: describe(getattr(module, name)) for name in module.__all__}
    settings = sorted({setting.path for setting in SETTINGS})
    return {"python": python, "commands": commands(), "settings": settings}


def routes() -> list[tuple[str, str]]:
    """Return the method and path of every HTTP route. Call it without a running event loop."""

    async def declared() -> list[tuple[str, str]]:
        return sorted(all_endpoints())

    return asyncio.run(declared())


def breaking_parameter_changes(where: str, old: list, new: list | None) -> Iterator[str]:
    if new is None:
        yield f"{where} can no longer be called as before"
        return
    kinds = {name: kind for name, kind, _ in new}
    required = {name for name, kind, has_default in new if not has_default and "VAR" not in kind}
    positional = [name for name, kind, _ in new if kind.startswith("POSITIONAL")]
    for at, (name, kind, has_default) in enumerate(old):
        if kind.startswith("VAR_"):
            continue
        if name not in kinds and "VAR_KEYWORD" not in kinds.values():
            yield f"{where}: parameter {name} was removed"
        elif has_default and name in required:
            yield f"{where}: parameter {name} is now required"
        elif kind.startswith("POSITIONAL") and positional[at : at + 1] != [name]:
            yield f"{where}: parameter {name} changed position"
    for name in sorted(required - {name for name, _, _ in old}):
        yield f"{where}: new parameter {name} is required"


def breaking_changes(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Yield a message for each backward-incompatible change from `old` to `new`."""
    for package, names in old["python"].items():
        for name, was in names.items():
            where, now = f"{package}.{name}", new["python"].get(package, {}).get(name)
            if now is None:
                yield f"{where} was removed"
                continue
            for key in ("new", "call"):
                if was.get(key) is not None:
                    yield from breaking_parameter_changes(where, was[key], now.get(key))
            if was.get("dataclass") and not now.get("dataclass"):
                yield f"{where} is no longer a dataclass"
            for member, what in was.get("members", {}).items():
                if member not in now.get("members", {}):
                    yield f"{where}.{member} was removed"
                elif isinstance(what, list):
                    is_now = now["members"][member]
                    called = is_now if isinstance(is_now, list) else None
                    yield from breaking_parameter_changes(f"{where}.{member}", what, called)
    for command, flags in old["commands"].items():
        now = new["commands"].get(command)
        if now is None:
            yield f"svcmesh {command}: the command was removed"
        else:
            yield from (f"svcmesh {command} -{flag} was removed" for flag in set(flags) - set(now))
    for key in set(old["settings"]) - set(new["settings"]):
        yield f"setting {key} was removed"
