"""Forwards WAN keyring operations from a client agent to a server.

Otherwise, a key rotated from a client agent would remain in use between datacenters.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from gossip import KeyOperation, KeyReport
from gossip.errors import GossipError
from gossip.types import MemberName
from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.rpc_methods import AuthorizedRpc
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.write_steps import must_finish
from svcmesh.net.rpc import ErrorCode, RpcClosedError, RpcError, RpcPool, RpcTimeoutError

TIMEOUT_S: Final = 60.0
"""Long, because the operation waits for every server in every datacenter."""


class WanKeysError(SvcmeshError):
    """A WAN keyring operation forwarded to a server failed, or its outcome is unknown."""


class UnverifiedTokenError(WanKeysError):
    """A server did not start a WAN keyring operation, because it cannot verify the ACL token."""


class PackedKeyReport(Struct, frozen=True, array_like=True):
    """A `KeyReport` on the wire."""

    members: int
    answers: int
    failures: dict[MemberName, str]
    notes: dict[MemberName, str]
    keys_of: dict[MemberName, tuple[str, ...]]
    primary_keys: dict[str, int]


class KeyChange(AuthorizedRpc[PackedKeyReport | None], frozen=True):
    """A keyring operation for all servers. The response is None if there was nothing to do."""

    METHOD = "wan.keys"
    IS_WRITE = True
    WAITS_WHILE_LAGGING = True

    operation: KeyOperation
    key: bytes
    relay_factor: int
    is_lans: bool
    """Whether the operation also applies to the LAN keyring."""

    def needs(self) -> Iterable[RequiredAccess]:
        access = AccessLevel.READ if self.operation is KeyOperation.LIST else AccessLevel.WRITE
        return (RequiredAccess(Resource.KEYRING, access),)


type ChangeKeys = Callable[[KeyChange], Awaitable[KeyReport | None]]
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
        UnverifiedTokenError: The server lags or has no leader; another one can be tried.
        WanKeysError: The operation failed or its outcome is unknown.
    """
    if change.is_lans:
        # Once the server may have changed the WAN pool, the LAN pool must follow.
        await calls.connect(address)
        must_finish()
    try:
        return _unpack(await calls.call(address, change, timeout_s=TIMEOUT_S))
    except RpcError as error:
        kind = UnverifiedTokenError if error.code == ErrorCode.NO_LEADER else WanKeysError
        raise kind(f"{address[0]} did not change the WAN keyring: {error.text}") from error
    except (RpcClosedError, RpcTimeoutError, DecodeError) as error:
        raise WanKeysError(f"the WAN keyring change has an unknown outcome: {error}") from error


async def serve(change_keys: ChangeKeys, change: KeyChange) -> PackedKeyReport | None:
    """Run a keyring operation received over RPC. Raise RpcError if it is rejected."""
    try:
        report = await change_keys(change)
    except (ValueError, GossipError) as error:
        raise RpcError(ErrorCode.REFUSED, str(error)) from error
    return None if report is None else _pack(report)


_UNANSWERED: Final = "no response"
"""The note that marks a member in `KeyReport.unanswered`. Older agents reject an extra field."""


def _pack(report: KeyReport) -> PackedKeyReport:
    notes = report.notes | dict.fromkeys(report.unanswered, _UNANSWERED)
    return PackedKeyReport(
        report.members, report.answers, report.failures, notes, report.keys_of, report.primary_keys
    )


def _unpack(packed: PackedKeyReport | None) -> KeyReport | None:
    if packed is None:
        return None
    report = KeyReport(*astuple(packed))
    report.unanswered = tuple(name for name, note in report.notes.items() if note == _UNANSWERED)
    for name in report.unanswered:
        del report.notes[name]
    return report
