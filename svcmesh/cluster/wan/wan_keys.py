"""Forwards WAN keyring operations from a client agent to a server.

Otherwise, a key rotated from a client agent would remain in use between datacenters.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeAlias

from gossip import KeyOperation, KeyReport
from gossip.errors import GossipError
from gossip.types import MemberName
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.rpc_methods import requires
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.net.rpc import Body, RpcClosedError, RpcError, RpcPool, RpcTimeoutError
from svcmesh.net.rpc.bodies import read_call_untrusted, read_untrusted

KEYS: Final = "wan.keys"
"""The RPC takes a `KeyChange` and returns a packed report, or None if there was nothing to do."""
TIMEOUT_S: Final = 60.0
"""Long, because the operation waits for every server in every datacenter."""


def missing_to_change_keys(authorizer: Authorizer, body: Body) -> RequiredAccess | None:
    """Return the keyring permission that the caller lacks for this RPC, or None."""
    is_read = isinstance(body, list) and body[:1] == [KeyOperation.LIST.value]
    return requires(Resource.KEYRING, AccessLevel.READ if is_read else AccessLevel.WRITE)(
        authorizer, body
    )


class WanKeysError(SvcmeshError):
    """A WAN keyring operation forwarded to a server failed, or its outcome is unknown."""


class KeyChange(NamedTuple):
    """A keyring operation and its arguments, sent over RPC as a list."""

    operation: KeyOperation
    key: bytes
    relay_factor: int
    is_lans: bool  # Whether the operation also applies to the LAN keyring.


ChangeKeys: TypeAlias = Callable[[KeyChange], Awaitable[KeyReport | None]]
"""Runs a keyring operation on all servers of all datacenters.

Returns None if there is no WAN pool, or if `is_lans` is set and the WAN has its own key. Raises
`GossipError` if the agent is leaving or the key is invalid, and `WanKeysError` if a forwarded
operation failed or its outcome is unknown.
"""


async def forward_key_change(
    calls: RpcPool, address: tuple[str, int], change: KeyChange
) -> KeyReport | None:
    """Forward a WAN keyring operation to the server at `address` and return its report.

    Raises:
        RpcRefusedError: The server is unreachable; another one can be tried.
        WanKeysError: The operation failed or its outcome is unknown.
    """
    body = [change.operation.value, *change[1:]]
    try:
        return _unpack_untrusted(await calls.call(address, KEYS, body, timeout_s=TIMEOUT_S))
    except RpcError as error:
        why = "its version does not support this" if error.code == "unknown-method" else error.text
        raise WanKeysError(f"{address[0]} did not change the WAN keyring: {why}") from error
    except (RpcClosedError, RpcTimeoutError, DecodeError) as error:
        raise WanKeysError(f"the WAN keyring change has an unknown outcome: {error}") from error


async def serve(change_keys: ChangeKeys, body: Any) -> object:  # noqa: ANN401 -- not validated yet
    """Run a keyring operation received over RPC. Raise RpcError if it is rejected."""
    change = read_call_untrusted(body, KeyChange, KEYS)
    try:
        report = await change_keys(change)
    except (ValueError, GossipError) as error:
        raise RpcError("refused", str(error)) from error
    return None if report is None else _pack(report)


_Report = tuple[
    int,
    int,
    dict[MemberName, str],
    dict[MemberName, str],
    dict[MemberName, tuple[str, ...]],
    dict[str, int],
]
"""The fields of a `KeyReport`."""


_UNANSWERED: Final = "no response"
"""The note that marks a member in `KeyReport.unanswered`. Older agents reject an extra field."""


def _pack(report: KeyReport) -> list[object]:
    keys_of = {member: list(keys) for member, keys in report.keys_of.items()}
    notes = report.notes | dict.fromkeys(report.unanswered, _UNANSWERED)
    return [report.members, report.answers, report.failures, notes, keys_of, report.primary_keys]


def _unpack_untrusted(packed: object) -> KeyReport | None:
    if packed is None:
        return None
    report = KeyReport(*read_untrusted(packed, _Report, "wan-keys"))
    report.unanswered = tuple(name for name, note in report.notes.items() if note == _UNANSWERED)
    for name in report.unanswered:
        del report.notes[name]
    return report
