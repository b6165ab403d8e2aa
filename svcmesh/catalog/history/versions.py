"""Extracts a service instance's application version from its metadata or tags."""

import re
from typing import Final

from svcmesh.catalog.records import ServiceRecord

_NAMES: Final = ("version", "app_version", "release")
"""Metadata keys that can hold the version, case-insensitive, in order of precedence."""

_TAG: Final = re.compile(
    r"(?:version[=:-])?(v?\d+(?:\.\d++){1,2}[a-z]*\d*(?:[-+.][a-z][0-9a-z]*)*)", re.I
)
"""Matches `v2.1.0`, `2.1` and `version=2.1.0-rc1`, but not an IPv4 address (four numbers)."""
_LETTERS_MAX: Final = 64


def version_of(service: ServiceRecord) -> str:
    """Return the version in an instance's metadata or tags, or "" if there is none."""
    if service.meta:
        given = {name.lower(): value for name, value in service.meta.items()}
        for name in _NAMES:
            if version := given.get(name):
                return version[:_LETTERS_MAX]
    for tag in service.tags:
        if len(tag) <= _LETTERS_MAX and (found := _TAG.fullmatch(tag)):
            return found[1]
    return ""
