"""What all kinds of records have in common: how they are read, written and refused."""

import re
from collections.abc import Callable
from typing import Final, TypeVar

from msgspec.structs import replace

from svcmesh.acl.records import AuthMethod, BindingRule, Policy, Role, Token, encode_record
from svcmesh.api.common.consistent import from_leader, read_records, uuid_problem
from svcmesh.api.components import Call
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.state import AclComponent, CommandKind

TRIES_MAX: Final = 5
"""With somebody else who writes the same record."""
_NAMES: Final = {
    "Policy": re.compile(r"[A-Za-z0-9_-]{1,128}"),
    "Role": re.compile(r"[A-Za-z0-9_-]{1,256}"),
    "Auth Method": re.compile(r"[A-Za-z0-9_-]{1,128}"),
}

R = TypeVar("R", Policy, Role, Token, AuthMethod, BindingRule)


class NotFoundError(ApiError):
    """There is no such policy or token, in the words that clients look for."""

    def __init__(self) -> None:
        super().__init__(403, "ACL not found")


async def read(call: Call) -> AclComponent:
    """All records; a blocking query waits for a change of any.

    Raises:
        ApiError: The request's parameters.
        NoLeaderError: Nobody leads.
    """
    return await read_records(call, call.parts.store.access.read)


async def answer(call: Call, part: AclComponent, value: object) -> Response:
    """The answer to a read. None: there is no such thing, which can be waited for.

    Raises:
        ApiError: 404.
    """
    headers = from_leader(part.index)
    if value is None:
        raise ApiError(404, "", headers)
    return await json_response(call, value, headers)


def finish(fields: JsonFields) -> None:
    """End the reading of a record. It may have what we added to it: clients send them back.

    Raises:
        FieldError: It has other fields.
    """
    fields.string("Hash")
    for name in ("CreateIndex", "ModifyIndex"):
        fields.unsigned(name)
    fields.finish()


async def write(call: Call, compose: Callable[[AclComponent], R]) -> tuple[AclComponent, R]:
    """Write a record that `compose` makes of what is there; all records, and that one, then.

    A new one has `modify_index` 0, a changed one that which it had.

    Raises:
        ApiError: It was refused.
    """
    store = call.parts.store
    for _ in range(TRIES_MAX):
        part = await store.access.read()
        record = compose(part)
        body = [encode_record(record), record.modify_index]
        index = await store.service.write(CommandKind.ACCESS_SET, body)
        if index:
            created = record.create_index or index
            return part, replace(record, create_index=created, modify_index=index)
    raise ApiError(500, "Somebody else goes on changing this: try again")


async def delete(call: Call, tag: str, id_: str) -> Response:
    """Delete a record by the tag of its kind; one that is not there is as the caller wants it."""
    body = [tag, [id_]]
    await call.parts.store.service.write(CommandKind.ACCESS_DELETE, body)
    return await json_response(call, True)


def check_name(kind: str, name: str) -> None:
    """Go on if a record may have this name.

    Raises:
        ApiError: 500, in Consul's words.
    """
    if not name:
        raise ApiError(500, f"Invalid {kind}: no Name is set")
    if not is_name(kind, name):
        expected = "Only alphanumeric characters, '-' and '_' are allowed"
        raise ApiError(500, f"Invalid {kind}: invalid Name. {expected}")


def is_name(kind: str, name: str) -> bool:
    """Whether a record may have this name."""
    return _NAMES[kind].fullmatch(name) is not None


def in_path(call: Call, what: str) -> str:
    """What the path ends in, an id or a name; `what` it is for the error.

    Raises:
        ApiError: 400: nothing.
    """
    if not call.rest:
        raise ApiError(400, f"Bad request: Missing {what}")
    return call.rest


def check_id(kind: str, id_: str) -> str:
    """The id of a record, as it is written.

    Raises:
        ApiError: 500: it cannot be one.
    """
    if problem := uuid_problem(id_):
        raise ApiError(500, f"failed acl {kind} lookup: index error: {problem}")
    return id_.lower()


def id_in_path(call: Call, kind: str) -> str:
    """The id that the path ends in.

    Raises:
        ApiError: 400 or 500: none, or it cannot be one.
    """
    return check_id(kind, in_path(call, f"{kind} ID"))
