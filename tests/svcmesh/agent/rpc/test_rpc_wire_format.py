"""RPCs have the bytes that 2.0.0 encodes, and their receivers ignore appended fields."""

import json
from pathlib import Path

import pytest
from msgspec import Struct
from msgspec.structs import astuple

from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.net.rpc import Notification, RpcError
from svcmesh.net.rpc.packing import pack, unpack_untrusted
from tests.svcmesh.agent.rpc.rpc_table import EXAMPLES, declared_rpcs, type_name
from tests.svcmesh.net.rpc.wire import handler_of, received

RECORDED = json.loads(Path(__file__).with_name("recorded-rpcs-2.0.0.json").read_text())
"""Requests and responses in hexadecimal, with the meaning of each position of their arrays."""
TYPES = {example.METHOD: type(example) for example in EXAMPLES}


def unpack(recorded: str) -> object:
    return unpack_untrusted(bytes.fromhex(recorded))


def decode_request(row: dict):
    return TYPES[row["method"]].from_body_untrusted(unpack(row["request"]))


def field_names(value: object) -> str:
    is_array = isinstance(value, Struct) and value.__struct_config__.array_like
    return " ".join(value.__struct_fields__) if is_array else ""


def without_appended_fields(value: object, recorded_hex: str) -> str:
    """Encode `value` without the fields that were appended since, which receivers ignore."""

    def trimmed(value: object, recorded: object) -> object:
        if field_names(value) and isinstance(recorded, list):
            tag = value.__struct_config__.tag
            value = [*(() if tag is None else (tag,)), *astuple(value)][: len(recorded)]
        if isinstance(value, list):
            return [trimmed(*pair) for pair in zip(value, recorded, strict=True)]
        return value

    return pack(trimmed(value, unpack(recorded_hex))).hex()


def test_only_tagged_requests_share_a_method_name() -> None:
    names = [(message.METHOD, message.__struct_config__.tag) for message in declared_rpcs()]
    assert len(names) == len(set(names))


@pytest.mark.parametrize("row", RECORDED, ids=lambda row: row["method"])
def test_request_and_response_match_the_recording(row: dict) -> None:
    request = decode_request(row)
    assert without_appended_fields(request.body(), row["request"]) == row["request"]
    assert f"{field_names(request)} ".startswith(f"{row['request_fields']} ")
    if row["response"] is not None:
        recorded = row["response"]
        response = request.response_untrusted(unpack(recorded))
        assert without_appended_fields(response, recorded) == recorded
        assert f"{field_names(response)} ".startswith(f"{row['response_fields']} ")


@pytest.mark.parametrize("asked", EXAMPLES, ids=type_name)
async def test_request_with_an_appended_field_gets_the_same_response(asked) -> None:
    seen = []

    async def echo(request: object, *_: object) -> object:
        seen.append(request)
        return request

    bodies = received(asked.body()), [*received(asked), {"appended": [1]}]
    if isinstance(asked, Notification):
        notify = authorized_methods(asked.handled_by(seen.append), None).notifications[asked.METHOD]
        responses = [notify(body) for body in bodies]
    else:
        call = handler_of(asked.handled_by(echo), asked.METHOD)
        responses = [await call(body, 1.0) for body in bodies]
    assert seen == [asked, asked]
    assert responses[0] == responses[1]


async def test_malformed_request_is_refused_with_the_method_and_position() -> None:
    call = handler_of(TYPES["mesh.sign"].handled_by(None), "mesh.sign")
    with pytest.raises(RpcError, match=r"^mesh\.sign: Expected `bytes`, got `int` - at `\$\[1\]`"):
        await call(["web", 7, False], 1.0)
