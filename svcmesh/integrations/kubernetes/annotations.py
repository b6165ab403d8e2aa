"""Reads the annotations with which a Service asks to be published. They are those of consul-k8s.

Anyone who can edit a Service controls these values. This module does no I/O.
"""

import re
from typing import Final

from msgspec import Struct

from svcmesh.config.kubernetes import DNS_LABEL
from svcmesh.config.settings.kubernetes import KubernetesConfig
from svcmesh.integrations.kubernetes.objects import (
    ANNOTATION_PREFIX,
    InvalidObjectError,
    ObjectKey,
    Service,
    quoted,
)
from svcmesh.services.definitions.services import NUMBER_MAX, check_metadata

SYNC_SERVICE: Final = "kubernetes-sync"
"""The service under which the agents that watch a cluster register themselves."""
RESERVED_NAMES: Final = ("consul", SYNC_SERVICE)

TAGS_AND_META_BYTES_MAX: Final = 8192
"""Far below the limit for a record, because every instance of the Service repeats this text."""
TAGS_MAX: Final = 128
"""Each tag of each instance takes memory on every agent, however short it is."""

# The spellings that Go's `strconv.ParseBool` accepts, as consul-k8s does.
_TRUE: Final = ("true", "True", "TRUE", "t", "T", "1")
_FALSE: Final = ("false", "False", "FALSE", "f", "F", "0")
_TAG_SEPARATOR: Final = re.compile(r"(?<!\\),")
_NUMBER: Final = re.compile(r"[0-9]{1,5}")


class Options(Struct, frozen=True, kw_only=True):
    """How one Service appears in the catalog."""

    name: str
    tags: tuple[str, ...]
    meta: dict[str, str]
    weight: int
    port: str | int
    """The name of the default port, or a number that is used as it is. 0 if there are no ports."""


def read_options(key: ObjectKey, service: Service, settings: KubernetesConfig) -> Options | None:
    """Return a Service's options, or None if it is not meant to be published.

    Services in `settings.namespaces` are published unless they opt out.

    Raises:
        InvalidObjectError: The namespace is not allowed, or the named annotation is invalid.
    """
    given = service.annotations
    sync = given.get("sync")
    if sync in _FALSE or (sync is None and key.namespace not in settings.namespaces):
        return None
    if settings.allow_namespaces and key.namespace not in settings.allow_namespaces:
        raise InvalidObjectError("its namespace is not in kubernetes.allow_namespaces")
    if sync is not None and sync not in _TRUE:
        raise _invalid("sync", "true or false", sync)
    if service.type == "ExternalName":
        if sync is None:
            return None
        raise InvalidObjectError("Services of type ExternalName are not supported")
    tags = given.get("tags", "")
    meta = {name[5:]: value for name, value in given.items() if name.startswith("meta-")}
    size_bytes = len("".join((tags, *meta, *meta.values())).encode())
    if size_bytes > TAGS_AND_META_BYTES_MAX:
        raise InvalidObjectError(
            f"{ANNOTATION_PREFIX}tags and {ANNOTATION_PREFIX}meta-*: expected at most "
            f"{TAGS_AND_META_BYTES_MAX} bytes in total, got {size_bytes}"
        )
    for name, value in meta.items():
        if problem := check_metadata({name: value}):
            # The start of that message repeats the key and the value without escaping them.
            reason = problem.rpartition("): ")[2]
            raise InvalidObjectError(f"{quoted(f'{ANNOTATION_PREFIX}meta-{name}')}: {reason}")
    return Options(
        name=_name(given.get("name", f"{key.name}-{key.namespace}").strip()),
        tags=_tags(tags),
        meta=meta,
        weight=_number("weight", given.get("weight", "").strip() or "1", "a number"),
        port=_default_port(service),
    )


def _tags(text: str) -> tuple[str, ...]:
    parts = (part.strip().replace("\\,", ",") for part in _TAG_SEPARATOR.split(text))
    tags = tuple(filter(None, parts))
    if len(tags) > TAGS_MAX:
        raise InvalidObjectError(
            f"{ANNOTATION_PREFIX}tags: expected at most {TAGS_MAX} tags, got {len(tags)}"
        )
    return tags


def _name(name: str) -> str:
    if not DNS_LABEL.fullmatch(name.replace("_", "-")):
        expected = "a DNS label of at most 63 letters, digits, hyphens and underscores"
        raise _invalid("name", expected, name)
    if name.lower() in RESERVED_NAMES:
        raise _invalid("name", f"a name other than {' and '.join(RESERVED_NAMES)}", name)
    return name


def _default_port(service: Service) -> str | int:
    given = service.annotations.get("port", "").strip()
    if not given:
        return service.ports[0].name if service.ports else 0
    if any(port.name == given for port in service.ports):
        return given
    return _number("port", given, "the name of one of the Service's ports, or a number")


def _number(annotation: str, text: str, expected: str) -> int:
    if not _NUMBER.fullmatch(text) or not 1 <= int(text) <= NUMBER_MAX:
        raise _invalid(annotation, f"{expected} from 1 to {NUMBER_MAX}", text)
    return int(text)


def _invalid(annotation: str, expected: str, value: str) -> InvalidObjectError:
    return InvalidObjectError(
        f"{ANNOTATION_PREFIX}{annotation}: expected {expected}, got {quoted(value)}"
    )
