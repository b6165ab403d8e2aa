"""Suggests corrections for unknown keys in configuration files."""

from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

from svcmesh.config.settings.agent import BY_FLAG, BY_PATH

SUGGESTIONS_MAX: Final = 3
_DEFINITION_FIELDS: Final = {
    "service": ("name", "id", "port", "address", "tags", "meta", "weights"),
    "check": ("http", "tcp", "grpc", "ttl", "interval", "timeout", "args"),
}


def key_hint(path: str, known: Collection[str]) -> str:
    """Return a suffix for the error about the unknown key `path`, or "" if nothing is similar.

    `known` has the full paths of all valid keys. Nearly the same name at the same level comes
    first, then the same name at a different level, then any similar name.
    """
    group, _, name = path.rpartition(".")
    if (setting := BY_FLAG.get(name.replace("_", "-"))) and not group:
        return f" (did you mean {setting.path}?)"
    siblings = {key.rpartition(".")[2]: key for key in known if key.rpartition(".")[0] == group}
    if nearly := get_close_matches(name, siblings, n=1, cutoff=0.9):
        return f" (did you mean {siblings[nearly[0]]}?)"
    misplaced = [key for key in known if f".{key}".endswith(f".{name}")]
    close = get_close_matches(path, known, n=1, cutoff=0.8)
    if not (misplaced or close):
        names = get_close_matches(name, {key.rpartition(".")[2] for key in known}, n=1, cutoff=0.85)
        close = [key for key in known if key.rpartition(".")[2] in names]
    blocks = [block for block, fields in _DEFINITION_FIELDS.items() if name in fields and not group]
    found = sorted(misplaced or close, key=lambda key: key not in BY_PATH)
    options = [*found[:SUGGESTIONS_MAX], *(f"{block}.{name}" for block in blocks)]
    return f" (did you mean {' or '.join(options)}?)" if options else ""
