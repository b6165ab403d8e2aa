"""What is said between the servers that move the store and `svcmesh migrate host`, as user events.

On the host of a Consul server that command waits until the store moves, and ends the server when it
is its turn. User events reach it in any case, also when Consul has no leader: it follows them at
its Consul agent (`/v1/event/list`), and sends its own there (`/v1/event/fire`, with the operator's
token). svcmesh's servers send and receive them by `cluster/lan/events.py`.

| event | says | when | who hears it |
| --- | --- | --- | --- |
| `svcmesh-store` | `who` | before the store moves, and for `migrate status` | answers `waits` |
| | `end` | in the hold | unless its server is `leader`: ends it |
| | `moved` | svcmesh's store counts | ends its server, also `leader` |
| `svcmesh-host` | `waits` | when asked | whoever has asked |

Whoever speaks repeats it: `who` until all have answered, `end` and `moved` until the servers that
are meant have gone from the pool. A command that has ended its server learns what came of it from
the agent of ours in its place, by that one's gossip tag (`COUNTS_TAG`). If Consul's store counts
again, it starts its server again.
"""

from enum import StrEnum
from typing import Final, TypeVar

import msgspec
from msgspec import Struct

from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import decoded_untrusted

STORE_EVENT: Final = "svcmesh-store"
HOST_EVENT: Final = "svcmesh-host"


class StoreEventType(StrEnum):
    """What the servers say that move the store."""

    WHO = "who"
    END = "end"
    MOVED = "moved"


class HostEventType(StrEnum):
    """What a waiting command says."""

    WAITS = "waits"


class StoreEvent(Struct, frozen=True):
    """The payload of `STORE_EVENT`."""

    say: StoreEventType
    attempt: int = 0
    """With `end`: the edition of the word by which requests began to wait."""
    leader: str = ""
    """With `end`: the node of the Consul server that ends last, as it leads."""


class HostEvent(Struct, frozen=True):
    """The payload of `HOST_EVENT`."""

    say: HostEventType
    node: str
    """Of the Consul server."""


T = TypeVar("T", StoreEvent, HostEvent)


def pack(word: StoreEvent | HostEvent) -> bytes:
    """Write the payload of an event."""
    return msgspec.json.encode(word)


def unpack_untrusted(payload: bytes, form: type[T]) -> T:
    """Read the payload of an event, which anybody in the pool may have sent.

    Raises:
        DecodeError: It is something else.
    """
    return decoded_untrusted(msgspec.json.Decoder(form).decode, payload, "migration-word")


def speaker_untrusted(payload: bytes) -> str:
    """The node where a command says that it waits; empty: that is something else."""
    try:
        return unpack_untrusted(payload, HostEvent).node
    except DecodeError:
        return ""
