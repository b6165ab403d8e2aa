"""KV entries and transaction operations, and their form in the HTTP API. No I/O."""

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from svcmesh.client import arguments
from svcmesh.client.errors import InvalidResponseError, TransactionError
from svcmesh.client.instances import Json

UINT64_MAX: Final = 2**64 - 1


@dataclass(frozen=True, kw_only=True, slots=True)
class KvEntry:
    """A key with its value and metadata."""

    key: str
    value: bytes
    flags: int = 0
    """A number that the application can store with the value."""
    modify_index: int = 0
    """The index of the last change. Pass it as `cas` to write only if the key is unchanged."""
    create_index: int = 0
    session: str = ""
    """The ID of the session that holds a lock on the key, if any."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Json:
        """Parse the value as JSON. Raise `ValueError` if it is not valid JSON."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True)
class KvOp:
    """One operation of a transaction. Create it with a class method, such as `KvOp.put`."""

    verb: str
    key: str
    value: bytes = b""
    flags: int = 0
    index: int = 0

    @classmethod
    def get(cls, key: str) -> Self:
        """Read a key. The transaction fails if the key does not exist."""
        return cls("get", checked_key(key))

    @classmethod
    def put(cls, key: str, value: bytes | str, *, flags: int = 0, cas: int | None = None) -> Self:
        """Write a key. With `cas`, the transaction fails unless that is its modify index."""
        return cls(
            "set" if cas is None else "cas",
            checked_key(key),
            arguments.binary("value", value),
            _uint64("flags", flags),
            0 if cas is None else _uint64("cas", cas),
        )

    @classmethod
    def delete(cls, key: str, *, cas: int | None = None) -> Self:
        """Delete a key. With `cas`, the transaction fails if it has another modify index."""
        if cas is None:
            return cls("delete", checked_key(key))
        return cls("delete-cas", checked_key(key), index=_uint64("cas", cas))

    @classmethod
    def delete_prefix(cls, prefix: str) -> Self:
        """Delete all keys that start with `prefix`, which must not be empty."""
        return cls("delete-tree", checked_prefix(arguments.nonempty_text("prefix", prefix)))

    @classmethod
    def check(cls, key: str, modify_index: int) -> Self:
        """Make the transaction fail unless the key has this modify index, or is missing if 0."""
        index = _uint64("modify_index", modify_index)
        return cls("check-index" if index else "check-not-exists", checked_key(key), index=index)

    @property
    def is_write(self) -> bool:
        return not self.verb.startswith(("get", "check"))


def checked_key(key: str) -> str:
    return checked_prefix(arguments.nonempty_text("key", key), "key")


def checked_prefix(prefix: str, name: str = "prefix") -> str:
    # `/a` and `a` would be different keys, and the command line can only address the second.
    if arguments.text(name, prefix).startswith("/"):
        raise ValueError(f"{name} must not start with a slash: {prefix!r}")
    return prefix


def read_entries(response: Json) -> tuple[KvEntry, ...]:
    """Parse a `/v1/kv/` response.

    Raises:
        InvalidResponseError: The response is malformed.
    """
    if not isinstance(response, list):
        raise InvalidResponseError("agent response is not a list of KV entries")
    try:
        return tuple(_entry(item) for item in response)
    except (TypeError, KeyError, ValueError) as error:
        raise InvalidResponseError(
            f"agent response is not a list of KV entries: {error!r}"
        ) from error


def transaction_body(operations: Sequence[KvOp]) -> bytes:
    """Return the `/v1/txn` request body."""
    fields = (
        {
            "Verb": operation.verb,
            "Key": operation.key,
            "Value": b64encode(operation.value).decode(),
            "Flags": operation.flags,
            "Index": operation.index,
        }
        for operation in operations
    )
    return json.dumps([{"KV": one} for one in fields]).encode()


def read_transaction(operations: Sequence[KvOp], response: Json) -> dict[str, KvEntry]:
    """Parse a `/v1/txn` response into the entries that were read or written, by key.

    Raises:
        TransactionError: The transaction was rolled back.
        InvalidResponseError: The response is malformed.
    """
    with_result = [op for op in operations if op.verb in ("get", "set", "cas", "check-index")]
    entries = {}
    try:
        if errors := response["Errors"]:
            raise TransactionError([(int(one["OpIndex"]), str(one["What"])) for one in errors])
        for operation, result in zip(with_result, response["Results"] or (), strict=True):
            if operation.verb == "get":
                entries[operation.key] = _entry(result["KV"])
            elif operation.is_write:
                # The agent does not send written values back.
                entries[operation.key] = replace(_entry(result["KV"]), value=operation.value)
    except (TypeError, KeyError, ValueError) as error:
        raise InvalidResponseError(
            f"agent response is not a transaction result: {error!r}"
        ) from error
    return entries


def _entry(item: Json) -> KvEntry:
    return KvEntry(
        key=str(item["Key"]),
        value=b64decode(item["Value"] or ""),
        flags=int(item["Flags"]),
        modify_index=int(item["ModifyIndex"]),
        create_index=int(item.get("CreateIndex") or 0),
        session=str(item.get("Session") or ""),
    )


def _uint64(name: str, value: int) -> int:
    return arguments.integer(name, value, most=UINT64_MAX)
