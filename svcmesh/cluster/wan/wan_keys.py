"""The keys of the WAN pool, changed or listed from an agent that is not in it: by a server.

Otherwise a key that is replaced from a client agent would go on being used between data centers.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeAlias

from gossip import KeyOperation, KeyReport
from gossip.errors import GossipError
from gossip.types import MemberName
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.rpc_methods import takes
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.net.rpc import Body, RpcClosedError, RpcError, RpcPool, RpcTimeoutError
from svcmesh.net.rpc.bodies import read_call_untrusted, read_untrusted

KEYS: Final = "wan.keys"
"""The call: a `KeyChange`; the answer is a packed report, or None when there was nothing to do."""
TIMEOUT_S: Final = 60.0
"""Every server of every data center is waited for."""


def missing_to_change_keys(rights: Authorizer, body: Body) -> RequiredAccess | None:
    """What is not allowed of a call."""
    is_read = isinstance(body, list) and body[:1] == [KeyOperation.LIST.value]
    return takes(Resource.KEYRING, AccessLevel.READ if is_read else AccessLevel.WRITE)(rights, body)


class WanKeysError(SvcmeshError):
    """The keys of the WAN pool cannot be changed from here; the text says why."""


class KeyChange(NamedTuple):
    """What is to be done with the keys; sent as a list of these."""

    operation: KeyOperation
    key: bytes
    relay_factor: int
    is_lans: bool  # the key is changed in the LAN, too


ChangeKeys: TypeAlias = Callable[[KeyChange], Awaitable[KeyReport | None]]
"""Has every server of every data center do it; None: there is nothing to do.

That is so when there is no such pool, or when the key `is_lans` and the WAN has its own. It raises
`GossipError` when we are leaving or the key is none, and `WanKeysError` when a server was asked and
did not do it, or that is unknown."""


async def ask_server(
    calls: RpcPool, address: tuple[str, int], change: KeyChange
) -> KeyReport | None:
    """Have a server do it.

    Raises:
        RpcRefusedError: It does not answer: another may.
        WanKeysError: It does not do it, or it is unknown whether it did.
    """
    body = [change.operation.value, *change[1:]]
    try:
        return _unpack_untrusted(await calls.call(address, KEYS, body, timeout_s=TIMEOUT_S))
    except RpcError as error:
        why = "its release cannot" if error.code == "unknown-method" else error.text
        raise WanKeysError(f"{address[0]} did not change the keys of the WAN: {why}") from error
    except (RpcClosedError, RpcTimeoutError, DecodeError) as error:
        raise WanKeysError(f"whether the WAN's keys are changed is unknown: {error}") from error


async def serve(change_keys: ChangeKeys, body: Any) -> object:  # noqa: ANN401 -- not looked at yet
    """Do what another agent has asked for.

    Raises:
        RpcError: It is refused.
    """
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
"""The note that stands for `KeyReport.unanswered`: older agents reject a longer message."""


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
