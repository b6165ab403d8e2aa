"""Compares `xds/fields.json` with the protobuf descriptors that are compiled into Envoy.

Protobuf's C++ code embeds each `.proto` file as a serialized `FileDescriptorProto`. The field
numbers below are those of `google/protobuf/descriptor.proto`.
"""

import json
import mmap
import re
from collections import defaultdict
from collections.abc import Iterator
from importlib.resources import files
from importlib.util import find_spec
from pathlib import Path

import pytest

pytestmark = pytest.mark.interop

FILE_START = re.compile(rb"\.proto(?=\x12.(?:envoy|xds|udpa|google)\.[\w.]+[\x1a\x22\x2a])", re.S)
"""The end of a file's name, which its package follows."""
SCALARS = {3: "int64", 8: "bool", 9: "text", 12: "bytes", 13: "uint32"}
"""The names that `fields.json` has for the values of `FieldDescriptorProto.Type`."""


def varint(data, at: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        value, shift, at = value | (data[at] & 0x7F) << shift, shift + 7, at + 1
        if data[at - 1] < 0x80:
            return value, at


def parse(data, at: int = 0) -> dict[int, list]:
    """Return the values of a message by field number.

    An embedded descriptor has no length. It ends where the field numbers stop ascending.
    """
    found, last = defaultdict(list), 1
    while at < len(data):
        tag, at = varint(data, at)
        if not last <= tag >> 3 < 20 or tag & 7 not in (0, 2):
            break
        last, (value, at) = tag >> 3, varint(data, at)
        if tag & 7:
            value, at = data[at : at + value], at + value
        found[last].append(value)
    return found


def declarations(scope: str, messages: list, enums: list) -> Iterator[tuple[str, dict]]:
    """Yield each enum's values and each message's fields, under their full names."""
    for enum in map(parse, enums):
        values = {one[1][0].decode(): one[2][0] for one in map(parse, enum[2])}
        yield f"{scope}.{enum[1][0].decode()}", values
    for message in map(parse, messages):
        name, fields = f"{scope}.{message[1][0].decode()}", {}
        for one in map(parse, message[2]):
            kind = one[6][0].decode().lstrip(".") if one[6] else SCALARS.get(one[5][0])
            fields[one[1][0].decode()] = [one[3][0], kind]
        yield name, fields
        yield from declarations(name, message[3], message[4])


def envoy_declarations() -> dict[str, dict]:
    if (package := find_spec("envoy")) is None:
        pytest.skip("envoy is not installed")
    binary = max(Path(package.origin).parent.rglob("*"), key=lambda path: path.stat().st_size)
    found = {}
    with binary.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        for start in FILE_START.finditer(data):
            proto = parse(data, start.end())
            found.update(declarations(proto[2][0].decode(), proto[4], proto[5]))
    return found


def test_every_field_has_the_number_and_type_that_envoy_declares() -> None:
    declared = envoy_declarations()
    listed = json.loads(files("svcmesh.integrations.xds").joinpath("fields.json").read_text())
    wrong = {}
    for message, fields in listed.items():
        for name, (number, kind) in fields.items():
            expected = declared.get(message, {}).get(name, [None, None])
            if isinstance(kind, dict):
                is_same_type = kind.items() <= declared.get(expected[1], {}).items()
            else:
                is_same_type = kind == expected[1]
            if number != expected[0] or not is_same_type:
                wrong[f"{message}.{name}"] = expected
    assert wrong == {}
