"""Configuration files: which are read, in which order, and how their text becomes values.

JSON and HCL both end as decoded JSON values. What the keys mean is `sources.py`'s business.
"""

import os
import re
from collections.abc import Iterator, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.errors import ConfigError
from svcmesh.lib.disk.config_dir import files_of
from svcmesh.lib.files import CONFIG_FILE, read_limited
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.golang.json_fields import with_marks
from svcmesh.lib.json_text import parse_json
from svcmesh.lib.text_decoding import decode_strictly, with_line_feeds


class Format(StrEnum):
    """Languages of configuration files, by extension and by `-config-format`."""

    JSON = "json"
    HCL = "hcl"


_ENTRIES: Final = "configentries.bootstrap"
_OF_PROXY: Final = ("proxy.upstreams", "proxy.expose.paths")
_OF_SERVICE: Final = (
    "checks", "connect.sidecarservice.checks", *_OF_PROXY,
    *(f"connect.sidecarservice.{one}" for one in _OF_PROXY),
)  # fmt: skip
LISTS: Final = frozenset(
    {"services", "checks", "watches", "segments", _ENTRIES, f"{_ENTRIES}.sources"}
).union(f"{service}.{one}" for service in ("service", "services") for one in _OF_SERVICE)
"""Paths of lists of objects, in lower case and without underscores. An object in a list of one
anywhere else stands for itself."""


class Document(Struct, frozen=True):
    """The decoded content of one file or fragment; None when the file is to be passed over."""

    name: str
    content: dict[str, object] | None
    repeated: tuple[str, ...] = ()
    """Keys that JSON objects have more than once: all but the last are lost, as in Consul."""


def read_documents(paths: Sequence[Path], forced: Format | None) -> Iterator[Document]:
    """Read files, and folders' files sorted by name but not their folders, in the order given.

    `forced`: what the operator says they all are, whatever their extensions.

    Raises:
        ConfigError: One cannot be read or decoded; the text names it.
    """
    for path in paths:
        if os.path.isdir(path):
            for inner in _folder(path):
                if found := forced or _format(inner):
                    yield _read(inner, found)
                else:
                    yield Document(str(inner), None)
        elif found := forced or _format(path):
            yield _read(path, found)
        else:
            _content(path)
            raise ConfigError(
                f"failed to parse {path}: the extension must be .hcl or .json, or -config-format "
                "must say which it is"
            )


def decode_hcl(text: str, *, name: str) -> Document:
    """Decode HCL, or JSON, which HCL includes.

    Raises:
        ConfigError: It is neither; the text begins with `name`.
    """
    # Imported here: most configurations are JSON.
    from svcmesh.lib.golang.hcl import HclError, parse_hcl

    if _is_json(text):
        return _decode_json(text, name=name)
    try:
        return Document(name, _unwrapped(parse_hcl(with_line_feeds(text))))
    except HclError as error:
        raise ConfigError(f"failed to parse {name}: {error}") from None


def decode_entry(text: str) -> dict[str, object]:
    """Decode a config entry that stands alone in a file, in HCL or JSON.

    Raises:
        ConfigError: It is none.
    """
    from svcmesh.lib.golang.hcl import parse_hcl

    try:
        if _is_json(text):
            return dict(parse_json(text))
        return _unwrapped(parse_hcl(with_line_feeds(text)), f"{_ENTRIES}.")
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _is_json(text: str) -> bool:
    """Return whether the text begins with a brace, after any comments. HCL never does."""
    return re.match(r"(?:\s|(?:#|//)[^\r\n]*|/\*.*?\*/)*+\{", text, re.DOTALL) is not None


def _format(path: Path) -> Format | None:
    return next((one for one in Format if path.suffix.lower() == f".{one}"), None)


def _folder(path: Path) -> list[Path]:
    try:
        return files_of(path)
    except OSError as error:
        raise _open_failed(path, error) from error


def _content(path: Path) -> bytes:
    try:
        return read_limited(path, CONFIG_FILE)
    except OSError as error:
        raise _open_failed(path, error) from error


def _read(path: Path, language: Format) -> Document:
    name, content = str(path), _content(path)
    if not content:
        # As in Consul: an empty file says nothing.
        return Document(name, {})
    try:
        text = decode_strictly(content)
    except ValueError as error:
        raise ConfigError(f"failed to parse {name}: {error}") from None
    return _decode_json(text, name=name) if language is Format.JSON else decode_hcl(text, name=name)


def _decode_json(text: str, *, name: str) -> Document:
    repeated: list[str] = []

    def as_object(pairs: list[tuple[str, object]]) -> dict[str, object]:
        found = dict(pairs)
        if len(found) < len(pairs):
            keys = [key for key, _ in pairs]
            repeated.extend(key for key in found if keys.count(key) > 1)
        return found

    try:
        obj = parse_json(text, object_pairs_hook=as_object)
    except ValueError as error:
        raise ConfigError(f"failed to parse {name}: {error}") from None
    if "\\ud" in text.lower():
        obj = with_marks(obj)
    if not isinstance(obj, dict):
        raise ConfigError(f"failed to parse {name}: expected a JSON object")
    return Document(name, _unwrapped(obj), tuple(dict.fromkeys(repeated)))


def _unwrapped(value: dict[str, object], at: str = "") -> dict[str, object]:
    """Take objects out of lists of one, except where lists belong.

    HCL cannot tell `check { }` from a list of one check, so that Consul reads them as one; it does
    the same with JSON.
    """
    found: dict[str, object] = {}
    for key, inner in value.items():
        path = f"{at}{key.lower().replace('_', '')}"
        if isinstance(inner, dict):
            found[key] = _unwrapped(inner, f"{path}.")
        elif isinstance(inner, list) and any(isinstance(one, dict) for one in inner):
            plain = [_unwrapped(one, f"{path}.") if isinstance(one, dict) else one for one in inner]
            found[key] = plain[0] if len(plain) == 1 and path not in LISTS else plain
        else:
            found[key] = inner
    return found


def _open_failed(path: Path, error: OSError) -> ConfigError:
    why = os_reason(error)
    if os.path.islink(path):
        why += f" (it is a link to {os.readlink(path)})"
    return ConfigError(f"config: Open failed on {path}. open {os.fspath(path)}: {why}")
