"""The Consul version that introduced each registration field, for coexistence and rollback."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

SINCE: Final = {
    "SocketPath": (1, 10),
    "H2PING": (1, 10),
    "TLSServerName": (1, 10),
    "FailuresBeforeWarning": (1, 11),
    "DisableRedirects": (1, 13),
    "UDP": (1, 13),
    "TCPUseTLS": (1, 16),
    "Locality": (1, 17),
    "Ports": (1, 22),
}
_SVCMESH_ONLY: Final = ("PassingStatusCodes", "Tag")
"""The fields that no Consul version has."""
_NESTED: Final = ("Checks", "Connect", "SidecarService", "Definition")
"""The fields of a registration that can contain further services and checks."""
_IGNORED_IN_DEFINITION: Final = ("TLSServerName", "UDP")
"""An older Consul ignores these in an external check's `Definition`, and keeps the check."""
_RELEASE: Final = re.compile(r"v?(\d{1,4})\.(\d{1,4})")


def release_of(version: str) -> tuple[int, int]:
    """Return the major and minor number of a Consul version, or zeros if it is unknown."""
    found = _RELEASE.match(version)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def too_new_for(version: str, registration: object) -> Iterator[str]:
    """Yield a message for each field of a node, service or check that Consul `version` lacks.

    `registration` is in API format. An unknown version supports none of the fields in `SINCE`.
    """
    actual = f"this is {version}" if version else "its version is unknown"
    for name in dict.fromkeys(_new_fields(registration)):
        if name in _SVCMESH_ONLY:
            yield f"{name} is not supported by Consul"
        elif release_of(version) < SINCE[name]:
            major, minor = SINCE[name]
            yield f"{name} is not supported before Consul {major}.{minor}, and {actual}"


def _new_fields(value: object) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _new_fields(item)
    elif isinstance(value, Mapping):
        yield from (name for name in (*SINCE, *_SVCMESH_ONLY) if value.get(name))
        for name in _NESTED:
            ignored = _IGNORED_IN_DEFINITION if name == "Definition" else ()
            yield from (one for one in _new_fields(value.get(name)) if one not in ignored)
