"""TLS and authentication policies for RPC connections, and reasons for rejected handshakes.

`tls/contexts.py` supplies the SSL contexts and names. This module reads no files.
"""

import ssl
from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf
from typing import Any, Final

from msgspec import Struct

from svcmesh.net.rpc.cluster_check import ClusterCheck
from svcmesh.net.rpc.errors import RpcRefusedError
from svcmesh.net.tls.host_names import matches
from svcmesh.net.tls.mesh_ca import is_from_mesh_ca

TLS_RECORD: Final = 0x16
"""First byte of a TLS handshake."""
ENROLLMENT: Final = 0x07
"""Sent before the TLS handshake by a client agent that requests a certificate (`auto_encrypt`).

Such a connection needs no client certificate, and can call only the enrollment methods.
"""
UNKNOWN_TOKEN: Final = "unknown-token"  # noqa: S105 -- a reason code
NOT_ISSUED: Final = "not-issued"
"""Reason codes of a client agent whose certificate request was denied: its agent token does not
exist, or there is another cause.
"""
HUNG_UP: Final = "the peer closed the connection before accepting it"
AT_LIMIT: Final = "connections already"
"""Part of the text with which servers of every release refuse a connection beyond a limit."""
LIMIT_SETTING: Final = "limits.rpc_max_conns_per_client"


class IncomingTlsPolicy(Struct, frozen=True, kw_only=True):
    """TLS, authentication and limit settings for incoming RPC connections."""

    tls: ssl.SSLContext | None = None
    """None if this agent has no certificate and therefore cannot accept TLS."""
    enrollment_tls: ssl.SSLContext | None = None
    """The context for `auto_encrypt` enrollment connections. None rejects them."""
    client_ca: bytes = b""
    """The DER certificate of the `auto_encrypt` CA, if `tls` trusts that CA too."""
    non_mesh_cas: tuple[str, ...] = ()
    """Fingerprints of CAs that may certify servers despite a SPIFFE URI (`tls/mesh_ca.py`)."""
    requires_tls: bool = False
    server_names: tuple[str, ...] = ()
    """A peer's certificate must have one of these names for it to call server-only methods.

    If empty, certificate names are not checked.
    """
    proofs: Callable[[str], Collection[str]] | None = None
    """Returns the valid responses to a challenge, with which a peer proves that it is a server.

    If there are none, any response is accepted. Used only without `server_names`. None disables the
    challenge, so that every peer counts as a server.
    """
    handshake_timeout_s: float = 5.0
    """Time allowed for the TLS handshake, or for the first bytes of a plaintext connection."""
    per_address_max: int = 100
    """Maximum connections from one IP address."""

    def rules_out_server(self, connection: ssl.SSLObject | None) -> bool:
        """Return whether the peer's certificate may come from `client_ca` or the mesh CA.

        The names in such a certificate prove nothing, because `operator:write` can choose the keys
        of both CAs.
        """
        if connection is None or not connection.getpeercert():
            return False
        # A resumed session has no verified chain.
        chain = connection.get_verified_chain()
        return not chain or self.client_ca in chain or is_from_mesh_ca(chain, self.non_mesh_cas)

    def has_same_tls(self, other: IncomingTlsPolicy) -> bool:
        """Return whether `other` has the same `tls`, `requires_tls` and `server_names`.

        If so, existing connections can stay open when one policy replaces the other.
        """
        return (self.tls, self.requires_tls, self.server_names) == (
            other.tls,
            other.requires_tls,
            other.server_names,
        )


class OutgoingTlsPolicy(Struct, frozen=True, kw_only=True):
    """TLS and authentication settings for outgoing RPC connections."""

    tls: ssl.SSLContext | None = None
    """None means plaintext."""
    shared_tls: ssl.SSLContext | None = None
    """Like `tls`, but for multiplexed HTTP/2 connections."""
    is_enrollment: bool = False
    """Whether connections are for `auto_encrypt` enrollment. Requires `tls`."""
    datacenter: str = ""
    """The local datacenter, assumed for any address whose datacenter is not given."""
    domains: tuple[str, ...] = ()
    """With TLS, the peer's certificate must be for `server.DATACENTER.DOMAIN` in one of these.

    If empty, any name is accepted.
    """
    non_mesh_cas: tuple[str, ...] = ()
    """Fingerprints of CAs that may certify servers despite a SPIFFE URI (`tls/mesh_ca.py`)."""
    prove: Callable[[str], str] | None = None
    """Computes this server's response to a challenge. None on client agents."""
    cluster_check: ClusterCheck | None = None
    """None allows calls to the servers of any cluster."""
    expires_utc: float = inf
    """The Unix time at which this agent's certificate expires."""

    def server_names(self, datacenter: str = "") -> tuple[str, ...]:
        """Return the certificate names accepted for a datacenter's servers. Empty means any."""
        return server_names(datacenter or self.datacenter, self.domains)

    def explain_failure(self, error: Exception, *, now_utc: float) -> ConnectionRejection:
        """Explain why an outgoing connection failed after the peer was reached.

        A peer that rejects this agent's certificate usually disconnects without giving a reason.
        """
        if isinstance(error, RpcRefusedError):
            reason = "connection-limit" if AT_LIMIT in str(error) else "refused-by-peer"
            rejection = ConnectionRejection(reason, str(error))
        elif self.tls is None:
            rejection = ConnectionRejection("refused-by-peer", HUNG_UP)
        else:
            rejection = explain_handshake_error(error)
        if rejection.reason == "not-tls":
            # A server at a limit says so in plaintext, which a TLS client cannot read.
            text = f"{rejection.text}, or has reached a connection limit such as {LIMIT_SETTING}"
            return ConnectionRejection(rejection.reason, text)
        if self.tls is None or (rejection.reason != "hung-up" and rejection.text != HUNG_UP):
            return rejection
        if now_utc >= self.expires_utc:
            return ConnectionRejection("own-expired", "this agent's certificate has expired")
        return ConnectionRejection(
            rejection.reason, f"{rejection.text}: it may not accept this agent's certificate"
        )


def server_names(datacenter: str, domains: tuple[str, ...]) -> tuple[str, ...]:
    """Return the certificate name `server.DATACENTER.DOMAIN` for each domain."""
    return tuple(f"server.{datacenter}.{domain.rstrip('.')}".lower() for domain in domains)


def dns_names(certificate: Mapping[str, Any] | None) -> tuple[str, ...]:
    """Return the lowercase DNS SANs of a certificate from `SSLSocket.getpeercert`.

    The common name is ignored and wildcards are not expanded, because a server's identity must
    match exactly.
    """
    found = () if certificate is None else certificate.get("subjectAltName", ())
    return tuple(value.lower() for kind, value in found if kind == "DNS")


def covers_any(certificate: Mapping[str, Any] | None, names: Iterable[str]) -> bool:
    """Return whether a Consul server's certificate is for one of `names`.

    Wildcards are expanded, because the Consul agents of that cluster accept them.
    """
    return any(matches(pattern, name) for pattern in dns_names(certificate) for name in names)


class ConnectionRejection(Struct, frozen=True):
    """Why an RPC connection was rejected: a reason code for metrics, and a message for logs."""

    reason: str
    text: str


_VERIFY_REASONS: Final = {
    9: ("not-yet-valid", "its certificate is not valid yet"),
    10: ("expired", "its certificate has expired"),
    26: ("wrong-purpose", "its certificate is not for this purpose"),
    **dict.fromkeys(
        (2, 18, 19, 20, 21), ("unknown-authority", "its certificate is signed by an unknown CA")
    ),
}
"""Reason codes and messages, by OpenSSL `X509_V_ERR_` code."""

_REASONS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": ("no-certificate", "it has no certificate"),
    "NO_SHARED_CIPHER": ("no-common-cipher", "it shares no cipher suite with this agent"),
    "UNSUPPORTED_PROTOCOL": ("old-tls", "its TLS version is older than tls_min_version"),
    "TLSV1_ALERT_PROTOCOL_VERSION": ("old-tls", "it requires a newer TLS version"),
    "WRONG_VERSION_NUMBER": ("not-tls", "it does not speak TLS"),
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": ("refused-by-peer", "it requires a client certificate"),
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": (
        "refused-by-peer",
        "it reports that this agent's certificate has expired",
    ),
    **dict.fromkeys(
        ("TLSV1_ALERT_UNKNOWN_CA", "SSLV3_ALERT_BAD_CERTIFICATE"),
        ("refused-by-peer", "it does not accept this agent's certificate"),
    ),
    # Before TLS 1.3, OpenSSL sends this alert when its peer has no certificate.
    "SSLV3_ALERT_HANDSHAKE_FAILURE": (
        "refused-by-peer",
        "it aborted the handshake (it may require a client certificate)",
    ),
}
"""Reason codes and messages, by OpenSSL error reason."""


def explain_handshake_error(error: Exception) -> ConnectionRejection:
    """Convert a TLS handshake error to a reason code and a message about the peer."""
    match error:
        case ssl.SSLCertVerificationError():
            reason, text = _VERIFY_REASONS.get(
                error.verify_code, ("bad-certificate", "its certificate is invalid")
            )
            return ConnectionRejection(reason, f"{text} ({error.verify_message})")
        case ssl.SSLError():
            known = _REASONS.get(error.reason or "")
            if known is not None:
                return ConnectionRejection(*known)
            return ConnectionRejection("tls-error", f"TLS: {error.reason or error}")
        case ConnectionAbortedError() | TimeoutError():
            return ConnectionRejection(
                "handshake-timeout", "it did not finish the handshake in time"
            )
        case ConnectionError():
            return ConnectionRejection("hung-up", "it closed the connection during the handshake")
        case _:
            return ConnectionRejection("tls-error", str(error) or type(error).__name__)
