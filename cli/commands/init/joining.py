"""The host's side of enrollment (`svcmesh/agent/enrollment/`). `_join_at` orders the steps."""

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from itertools import cycle
from typing import Final, Protocol

from svcmesh.acl.join_tokens import JoinToken
from svcmesh.agent.enrollment.messages import Grant, HasAclToken, Hello, Join
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.golang.formats import duration_string, format_rfc3339
from svcmesh.net.rpc import (
    Address,
    ErrorCode,
    OutgoingTlsPolicy,
    Rpc,
    RpcError,
    RpcPool,
    RpcRefusedError,
)
from svcmesh.net.tls.client_ca import CLOCK_SKEW
from svcmesh.net.tls.cluster_ca import certificates_by_pin
from svcmesh.net.tls.standard import StandardContext

from ...errors import CommandError
from .progress import NotYetError, keep_trying

DOMAINS: Final = ("svcmesh", "consul")
CALL_S: Final = 10.0
RETRY_S: Final = 0.5
YEAR_9999_UTC: Final = 253_370_764_800

_RETRIED_CODES: Final = (ErrorCode.NO_LEADER, ErrorCode.OUTCOME_UNKNOWN, ErrorCode.OVERLOADED)
_FOREIGN: Final = ("unknown-authority", "wrong-purpose", "bad-certificate")
"""The reasons for a failed connection which show that the peer is not a server of the cluster."""


class RequestBuilder(Protocol):
    def __call__(self, has_token: Callable[[Join], bool]) -> Join:
        """Return the request for a verified server, after saving the secret that it contains.

        `has_token` asks that server whether the ACL token of an earlier request still exists.
        """


class _NameInUseError(NotYetError):
    """A member that may be about to fail has the node name."""


def join(servers: Sequence[Address], token: JoinToken, request: RequestBuilder) -> Grant:
    """Enroll at the first of `servers` that is reachable and has a leader.

    Raises:
        CommandError: The host or the server was refused, or no server responded in time.
    """
    turns = cycle(servers)

    def attempt() -> Grant:
        host, port = next(turns)
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except OSError as error:
            raise NotYetError(f"cannot resolve {host}: {error.strerror}") from None
        reasons = []
        for address in sorted({str(entry[4][0]) for entry in found}):
            try:
                return _join_at((address, port), token, request)
            except _NameInUseError:
                raise
            except NotYetError as error:
                reasons.append(str(error))
        raise NotYetError("; ".join(reasons))

    advice = "Check the address, and that the servers are running and reachable, and try again."
    return keep_trying(attempt, what="a server", advice=advice, pause_s=RETRY_S, quiet_s=0.0)


def _join_at(server: Address, token: JoinToken, request: RequestBuilder) -> Grant:
    # 1. Ask for the CA. The server is not verified, so nothing secret is sent.
    greeting = _call(server, Hello(), _unverified())
    if not greeting.ca_certificate:
        raise _not_accepting(server)

    # 2. The CA must be the one that the token pins. Anyone can know its certificate, so this does
    # not prove anything about the server yet.
    pinned = certificates_by_pin(greeting.ca_certificate).get(token.pin)
    if pinned is None:
        raise _foreign(server)
    _check_clock(greeting.now_utc)

    # 3. The token is sent only after a new handshake, in which the server proves that the pinned CA
    # has certified it as a server of the token's datacenter.
    policy = _verified(pinned, token.datacenter)
    return _call(
        server, request(lambda earlier: _call(server, HasAclToken(earlier), policy)), policy
    )


def _unverified() -> OutgoingTlsPolicy:
    context = _context()
    context.verify_mode = ssl.CERT_NONE
    return OutgoingTlsPolicy(tls=context, is_enrollment=True)


def _verified(ca: bytes, datacenter: str) -> OutgoingTlsPolicy:
    """Return a policy that trusts only `ca`, and requires the name `server.DATACENTER.DOMAIN`."""
    context = _context()
    context.load_verify_locations(cadata=ca.decode())
    # The pinned CA may be an intermediate one.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return OutgoingTlsPolicy(
        tls=context, is_enrollment=True, datacenter=datacenter, domains=DOMAINS
    )


def _context() -> ssl.SSLContext:
    context = StandardContext(ssl.PROTOCOL_TLS_CLIENT)
    # `RpcPool` checks the names after the handshake, before it sends anything.
    context.check_hostname = False
    return context


def _call[Result](server: Address, request: Rpc[Result], policy: OutgoingTlsPolicy) -> Result:
    """Make one call on a new connection.

    Raises:
        NotYetError: The server is unreachable or has no leader.
        CommandError: The call failed for a reason that a retry would not change.
    """

    async def call() -> Result:
        pool = RpcPool(policy=policy)
        try:
            return await pool.call(server, request, timeout_s=CALL_S)
        finally:
            # The event loop ends here, so there is no time for a TLS shutdown.
            pool.drop(server)
            await pool.close()

    try:
        return asyncio.run(call())
    except RpcError as error:
        if error.code in _RETRIED_CODES:
            raise NotYetError(f"{server[0]}: {error.text}") from None
        if error.code == ErrorCode.BUSY:
            reason, _, advice = error.text.partition(". ")
            raise _NameInUseError(reason, what="the node name", advice=advice) from None
        if error.code == ErrorCode.UNKNOWN_METHOD:
            raise _not_accepting(server) from None
        raise CommandError(error.text) from None
    except RpcRefusedError as error:
        if error.reason == "wrong-name":
            raise _wrong_name(server, policy.datacenter) from None
        if error.reason in _FOREIGN:
            raise _foreign(server) from None
        if error.reason == "not-tls":
            # A server without `auto_encrypt.allow_tls` rejects the connection in plaintext.
            raise _not_accepting(server) from None
        if error.reason in ("expired", "not-yet-valid"):
            raise CommandError(
                f"{error}. The token was not sent. Renew that certificate."
            ) from None
        raise NotYetError(str(error)) from None
    except DecodeError:
        raise _not_accepting(server) from None
    except SvcmeshError as error:
        raise NotYetError(f"{server[0]}: {error}") from None


def _check_clock(server_utc: float) -> None:
    """Refuse a clock with which this host would reject, or could not use, new certificates."""
    own_utc = time.time()
    if not 0 <= server_utc < YEAR_9999_UTC:
        raise CommandError("The server's clock is invalid. Correct it and try again.")
    if abs(own_utc - server_utc) > CLOCK_SKEW.total_seconds():
        raise CommandError(
            f"This host's clock ({format_rfc3339(int(own_utc))}) is "
            f"{duration_string(round(abs(own_utc - server_utc)))} "
            f"{'behind' if own_utc < server_utc else 'ahead of'} the server's "
            f"({format_rfc3339(int(server_utc))}). Correct it and try again."
        )


def _foreign(server: Address) -> CommandError:
    return CommandError(
        f"{server[0]} is not a server of the cluster that issued this token. The token was not "
        "sent. Check the address, and that the token is for its datacenter and current CA."
    )


def _wrong_name(server: Address, datacenter: str) -> CommandError:
    names = " or ".join(f"server.{datacenter}.{domain}" for domain in DOMAINS)
    return CommandError(
        f"The certificate of {server[0]} is from this token's CA, but not for {names}. The token "
        f"was not sent. Check that the address is that of a server in {datacenter}. If so, join "
        f"tokens require its domain or alt_domain to be {' or '.join(DOMAINS)}, and any cert_file "
        "to have that name."
    )


def _not_accepting(server: Address) -> CommandError:
    return CommandError(
        f"{server[0]} does not accept join tokens: it needs a later release, ca_key_file and "
        "auto_encrypt.allow_tls."
    )
