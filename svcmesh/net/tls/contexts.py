"""Builds the agent's SSL contexts from its settings and files, and rebuilds them on reload.

By default, HTTPS, xDS and RPC share one certificate, key and set of CAs, and differ only in whether
they require client certificates. A reload builds all new contexts before it replaces any, so
invalid files leave the previous contexts in effect.
"""

import hashlib
import logging
import re
import ssl
import sys
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from math import inf
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.errors import ConfigError
from svcmesh.lib.disk.config_dir import list_config_files
from svcmesh.lib.files import CREDENTIAL_FILE, read_limited
from svcmesh.net.rpc import Callers, IncomingTlsPolicy, OutgoingTlsPolicy
from svcmesh.net.rpc.security import server_names
from svcmesh.net.tls.certificate import Certificate
from svcmesh.net.tls.client import ClientContext
from svcmesh.net.tls.mesh_ca import explain_rejected
from svcmesh.net.tls.settings import CheckTls, TlsProfile, TlsSettings
from svcmesh.net.tls.standard import StandardContext
from svcmesh.net.tls.trial_handshake import TrialHandshake

logger = logging.getLogger("agent.tls")

MINIMUM_VERSIONS: Final = {
    "tls10": ssl.TLSVersion.TLSv1,
    "tls11": ssl.TLSVersion.TLSv1_1,
    "tls12": ssl.TLSVersion.TLSv1_2,
    "tls13": ssl.TLSVersion.TLSv1_3,
}


class Contexts(Struct, frozen=True):
    """The SSL contexts built from one reading of the certificate, key and CA files."""

    https: ssl.SSLContext | None
    grpc: ssl.SSLContext | None
    incoming: ssl.SSLContext | None
    """The context for incoming RPC connections. None if the agent has no certificate."""
    outgoing: ssl.SSLContext | None
    """The context for outgoing RPC connections. None if they are plaintext."""
    consul: ssl.SSLContext | None
    """The context for HTTPS requests to Consul servers."""
    consul_shared: ssl.SSLContext | None
    """Like `consul`, but also offers HTTP/2."""
    trial: TrialHandshake | None
    """None if RPC uses no certificate from these files."""
    fingerprint: bytes
    """A hash of the settings and files. Equal fingerprints mean equivalent contexts."""
    expires_utc: datetime | None
    """The earliest expiry among this agent's certificates. None if it has none."""
    certificates: tuple[Certificate, ...]
    """This agent's certificates and their CAs."""
    rejected_cas: tuple[str, ...]
    """A message for each configured CA that cannot certify a server."""


class TlsMaterial:
    """The agent's current SSL contexts, which can be reloaded. The constructor blocks on I/O."""

    def __init__(self, settings: TlsSettings) -> None:
        """Load the certificate, key and CA files.

        Raises:
            ConfigError: A file is missing or invalid. The message names the setting.
        """
        self._settings = settings
        self._contexts = _load(settings)
        self.https = (
            _listener_context(lambda: self._contexts.https) if settings.serves_https else None
        )
        """The context for the HTTPS listener. It stays the same object across reloads."""
        self.grpc = _listener_context(lambda: self._contexts.grpc) if settings.serves_grpc else None
        """The context for the gRPC listener. It stays the same object across reloads."""
        self._warn()

    def prepare(self, settings: TlsSettings) -> Contexts:
        """Reread the files and build contexts for `settings`, without putting them into effect.

        Raises:
            ConfigError: A file is missing or invalid.
        """
        return _load(settings)

    def is_current(self, prepared: Contexts) -> bool:
        """Return whether `prepared` comes from the settings and files that are in effect."""
        return prepared.fingerprint == self._contexts.fingerprint

    def new_rejection(self, prepared: Contexts) -> str:
        """Return why `prepared` fails its trial handshake, or "" if it passes.

        The result is also "" if the current certificate is missing or fails too, because an agent
        that is cut off already may need several steps to recover.
        """
        current = self._contexts
        if current.incoming is None or (current.trial is not None and current.trial.rejection()):
            return ""
        return "" if prepared.trial is None else prepared.trial.rejection()

    def apply(self, settings: TlsSettings, prepared: Contexts) -> bool:
        """Switch to the contexts from `prepare`. Return False if nothing has changed."""
        if self.is_current(prepared):
            return False
        self._settings, self._contexts = settings, prepared
        self._warn()
        return True

    def incoming_policy(self) -> IncomingTlsPolicy:
        """Return the TLS policy for incoming RPC connections."""
        settings = self._settings
        is_checked = settings.internal_rpc.verify_incoming and settings.verify_server_hostname
        return IncomingTlsPolicy(
            tls=self._contexts.incoming,
            non_mesh_cas=settings.non_mesh_cas,
            requires_tls=settings.internal_rpc.verify_incoming,
            server_names=server_names(settings.datacenter, settings.domains) if is_checked else (),
            handshake_timeout_s=settings.rpc_handshake_timeout_s,
            per_address_max=settings.rpc_max_conns_per_client or sys.maxsize,
        )

    def outgoing_policy(self) -> OutgoingTlsPolicy:
        """Return the TLS policy for outgoing RPC connections to servers."""
        return outgoing_policy(self._settings, self._contexts)

    def rpc_context(
        self, protocol: int, *, verifies: bool, has_certificate: bool = True
    ) -> ssl.SSLContext:
        """Build a new SSL context from the RPC settings, for the caller to extend. Blocks on I/O.

        With `verifies`, the peer needs a valid certificate. Without `has_certificate`, this agent's
        certificate and key are not loaded.

        Raises:
            ConfigError: A file is missing or invalid.
        """
        profile = self._settings.internal_rpc
        if not has_certificate:
            profile = replace(profile, cert_file="", key_file="")
        return _Files(profile).context(protocol, verifies=verifies)

    def for_checks(self) -> CheckTls | None:
        """Return the files for health checks, or None without `enable_agent_tls_for_checks`."""
        settings = self._settings
        if not settings.is_used_by_checks:
            return None
        return CheckTls(settings.internal_rpc, settings.server_name, self._contexts.fingerprint)

    def consul_policy(self) -> OutgoingTlsPolicy:
        """Return the TLS policy for HTTPS requests to Consul servers."""
        contexts = self._contexts
        return replace(
            self.outgoing_policy(), tls=contexts.consul, shared_tls=contexts.consul_shared
        )

    @property
    def expires_utc(self) -> datetime | None:
        """The earliest expiry among this agent's certificates. None if it has none."""
        return self._contexts.expires_utc

    @property
    def certificates(self) -> tuple[Certificate, ...]:
        """This agent's certificates and the CAs that signed them."""
        return self._contexts.certificates

    @property
    def _server_name_error(self) -> str:
        """An error message if this server's certificate is not for `server.DATACENTER.DOMAIN`.

        Empty on client agents, without a certificate, or if `verify_server_hostname` is off.
        """
        settings, file = self._settings, self._settings.internal_rpc.cert_file
        own_certificates = (
            cert for cert in self.certificates if cert.path == file and not cert.is_authority
        )
        names = next((cert.names for cert in own_certificates), None)
        wanted = server_names(settings.datacenter, settings.domains)
        if names is None or not (settings.is_server and settings.verify_server_hostname):
            return ""
        if not set(wanted).isdisjoint(names):
            return ""
        return (
            f"cert_file: {file} is for {', '.join(names) or 'no host'}, not for "
            f"{' or '.join(wanted)}: other agents will not accept this agent as a server"
        )

    def failures(self) -> dict[str, str]:
        """Return the fault of a server certificate with the wrong name, for `svcmesh doctor`."""
        if not (error := self._server_name_error):
            return {}
        command = f"svcmesh tls cert create -server -dc {self._settings.datacenter}"
        return {"TLS": f"{error}. Replace it with one from `{command}`, and send the agent SIGHUP"}

    def _warn(self) -> None:
        if message := self._server_name_error:
            logger.error("%s", message)
        for message in self._contexts.rejected_cas:
            logger.error("%s", message)
        profiles = self._settings.internal_rpc, self._settings.https, self._settings.grpc
        monitored = {"", *(cert.path for cert in self.certificates)}
        for file in sorted({profile.cert_file for profile in profiles} - monitored):
            logger.warning("cert_file: %s: nonstandard encoding, so expiry is not monitored", file)
        now = datetime.now(UTC)
        for cert in self.certificates:
            subject = (
                f"{'ca_file' if cert.is_authority else 'cert_file'}: this agent's {cert.label}"
            )
            date, days = cert.expires_utc.date(), (cert.expires_utc - now).days
            if cert.expires_utc <= now:
                logger.error("%s expired on %s", subject, date)
            elif cert.is_due(now_utc=now):
                logger.warning("%s expires on %s, in %d days", subject, date, days)


def outgoing_policy(settings: TlsSettings, contexts: Contexts) -> OutgoingTlsPolicy:
    """Return the policy with which these contexts connect to servers."""
    return OutgoingTlsPolicy(
        tls=contexts.outgoing,
        datacenter=settings.datacenter,
        domains=settings.domains if settings.verify_server_hostname else (),
        non_mesh_cas=settings.non_mesh_cas,
        expires_utc=next(
            (
                certificate.expires_utc.timestamp()
                for certificate in contexts.certificates
                if certificate.path == settings.internal_rpc.cert_file
            ),
            inf,
        ),
    )


class RpcStatus:
    """The RPC connection summary and certificate expiry that the HTTP API reports."""

    def __init__(self, tls: TlsMaterial, callers: Callable[[], Callers]) -> None:
        self._tls = tls
        self.callers = callers

    @property
    def certificate_expires_utc(self) -> datetime | None:
        """The earliest expiry among this agent's certificates. None if it has none."""
        return self._tls.expires_utc

    @property
    def is_certificate_due(self) -> bool:
        """Whether one of this agent's certificates, other than a CA's, must be replaced."""
        own = (cert for cert in self._tls.certificates if not cert.is_authority)
        return any(cert.is_due(now_utc=datetime.now(UTC)) for cert in own)


class _ListenerContext(StandardContext):
    """A listener's permanent context, which creates each connection from the current context.

    Switching contexts in the SNI callback would be too late: by then, OpenSSL has taken the
    options, the verification flags and the resumable sessions from the first one.
    """

    current: Callable[[], ssl.SSLContext | None]

    def wrap_bio(self, *buffers: Any, **options: Any) -> ssl.SSLObject:  # noqa: ANN401 -- passed on
        context = self.current()
        assert context is not None
        return context.wrap_bio(*buffers, **options)


def _listener_context(current: Callable[[], ssl.SSLContext | None]) -> ssl.SSLContext:
    listener = _ListenerContext(ssl.PROTOCOL_TLS_SERVER)
    listener.current = current
    return listener


def _load(settings: TlsSettings) -> Contexts:
    all_files = [
        _Files(profile) for profile in (settings.internal_rpc, settings.https, settings.grpc)
    ]
    files, https_files, grpc_files = all_files
    https = grpc = incoming = outgoing = None
    if settings.serves_https:
        https = https_files.context(
            ssl.PROTOCOL_TLS_SERVER, verifies=settings.https.verify_incoming
        )
    if settings.serves_grpc:
        grpc = grpc_files.context(ssl.PROTOCOL_TLS_SERVER, verifies=settings.grpc.verify_incoming)
        grpc.set_alpn_protocols(["h2"])
    if settings.internal_rpc.cert_file:
        incoming = files.context(
            ssl.PROTOCOL_TLS_SERVER, verifies=settings.internal_rpc.verify_incoming
        )
    if settings.verify_outgoing:
        outgoing = files.context(ssl.PROTOCOL_TLS_CLIENT, verifies=True)
    consul = consul_shared = None
    if settings.calls_consul:
        consul, consul_shared = files.consul_context(), files.consul_context()
        consul_shared.set_alpn_protocols(["h2", "http/1.1"])
    digests = b"".join(loaded.digest for loaded in all_files)
    certificates = {cert.path: cert for loaded in all_files for cert in loaded.certificates}
    return Contexts(
        https,
        grpc,
        incoming,
        outgoing,
        consul,
        consul_shared,
        trial=files.trial_handshake(settings),
        fingerprint=hashlib.sha256(settings.revision.encode() + digests).digest(),
        expires_utc=min(
            (cert.expires_utc for cert in certificates.values() if not cert.is_authority),
            default=None,
        ),
        certificates=tuple(certificates.values()),
        rejected_cas=tuple(files.rejected_cas(settings)),
    )


class _Files:
    """The certificate, key and CAs of one TLS profile, from which contexts are built."""

    def __init__(self, tls: TlsProfile) -> None:
        self._tls = tls
        self._certificate = certificate = _read(tls.cert_file, "cert_file")
        key = _read(tls.key_file, "key_file")
        self._authorities = _authorities(tls)
        self.digest = b"".join(
            hashlib.sha256(part).digest() for part in (certificate, key, *self._authorities)
        )
        self.certificates = _certificates(tls, certificate, self._authorities)

    def rejected_cas(self, settings: TlsSettings) -> Iterator[str]:
        """Explain each trusted CA, and each in a server's own chain, that counts as the mesh's."""
        files = {self._ca_source: b"".join(self._authorities)}
        if settings.is_server:
            files[f"cert_file: {self._tls.cert_file}"] = self._certificate
        for source, pem in files.items():
            for reason in explain_rejected(pem, settings.non_mesh_cas):
                yield f"{source}: {reason}"

    def trial_handshake(self, settings: TlsSettings) -> TrialHandshake | None:
        """Build a handshake that verifies the certificate in each role that it has in RPC."""
        if not (self._certificate and settings.verify_outgoing):
            return None
        # A client agent's own verify_incoming does not say whether the servers verify it.
        verifies_client = self._tls.verify_incoming or not settings.is_server
        names = server_names(settings.datacenter, settings.domains)
        return TrialHandshake(
            self.context(ssl.PROTOCOL_TLS_CLIENT, verifies=settings.is_server),
            self.context(ssl.PROTOCOL_TLS_SERVER, verifies=verifies_client),
            names if settings.verify_server_hostname else (),
            settings.non_mesh_cas,
        )

    @property
    def _ca_source(self) -> str:
        tls = self._tls
        return f"ca_file: {tls.ca_file}" if tls.ca_file else f"ca_path: {tls.ca_path}"

    def consul_context(self) -> ssl.SSLContext:
        """Build a client context for Consul's HTTPS API. Without CAs, trust the system's."""
        context = self.context(ssl.PROTOCOL_TLS_CLIENT, verifies=True)
        if not self._authorities:
            assert isinstance(context, ClientContext)
            context.trust_system()
            context.check_hostname = True
        return context

    def context(self, protocol: int, *, verifies: bool) -> ssl.SSLContext:
        """Build a client or server context. With `verifies`, the peer needs a valid certificate."""
        tls = self._tls
        is_client = protocol == ssl.PROTOCOL_TLS_CLIENT
        context = ClientContext() if is_client else StandardContext(protocol)
        context.minimum_version = MINIMUM_VERSIONS[tls.min_version]
        # Server names are checked after the handshake, using `OutgoingTlsPolicy`.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED if verifies else ssl.CERT_NONE
        # As in Go, trust every certificate in ca_file, even if it is not self-signed.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        # A resumed session would skip the check of its certificate.
        context.options |= ssl.OP_NO_TICKET
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0
        if tls.cipher_suites:
            context.set_ciphers(":".join(tls.cipher_suites))
        if tls.cert_file and tls.key_file:
            try:
                # Without a password, OpenSSL would prompt for one if the key is encrypted.
                context.load_cert_chain(tls.cert_file, tls.key_file, password=_refuse_password)
            except OSError as error:
                # OpenSSL's message for a non-PEM file is not helpful on its own.
                raise ConfigError(
                    f"cert_file {tls.cert_file}, key_file {tls.key_file}: "
                    f"not a matching PEM certificate and key: {_error_text(error)}"
                ) from error
        for authority in self._authorities:
            try:
                # CA bundles can have non-ASCII comments between the certificates.
                context.load_verify_locations(cadata=authority.decode("ascii", "ignore"))
            except (ValueError, ssl.SSLError) as error:
                raise ConfigError(
                    f"{self._ca_source}: no PEM certificates found: {_error_text(error)}"
                ) from error
        return context


def _refuse_password() -> str:
    raise OSError("the key is encrypted, which is not supported")


def _authorities(tls: TlsProfile) -> list[bytes]:
    """Read `ca_file` or, if it is not set, every file in `ca_path`, as Consul does."""
    if tls.ca_file:
        return [_read(tls.ca_file, "ca_file")]
    if not tls.ca_path:
        return []
    try:
        paths = list_config_files(Path(tls.ca_path))
    except OSError as error:
        raise ConfigError(f"ca_path: {tls.ca_path}: {_error_text(error)}") from error
    if not paths:
        raise ConfigError(f"ca_path: {tls.ca_path}: the directory has no files")
    return [_read(str(path), "ca_path") for path in paths]


def _read(path: str, setting: str) -> bytes:
    try:
        return read_limited(path, CREDENTIAL_FILE) if path else b""
    except OSError as error:
        raise ConfigError(f"{setting}: {path}: {_error_text(error)}") from error


def _error_text(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)


def _certificates(tls: TlsProfile, own: bytes, authorities: Sequence[bytes]) -> list[Certificate]:
    """Summarize the agent's certificate chain and its CA, with their expiry times.

    The chain expires with its earliest certificate. If several CAs match, as during a rotation, the
    latest expiry is used. Unrelated CAs are ignored. The result is empty if the chain has a
    nonstandard encoding.
    """
    if not own:
        return []
    # Imported here: it takes 10 MB, and most agents have no certificate.
    from cryptography import x509

    def readable(pem: bytes) -> list[x509.Certificate]:
        try:
            loaded = x509.load_pem_x509_certificates(pem)
            # Names are parsed on first use, which can fail too.
            return [cert for cert in loaded if None not in (cert.subject, cert.issuer)]
        except ValueError:
            # OpenSSL decides what is valid. Like Go, it accepts more encodings than cryptography.
            return []

    if b"CERTIFICATE-----" not in own:
        raise ConfigError("cert_file: no PEM certificate found")
    if not (chain := readable(own)):
        return []
    try:
        san = chain[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names = tuple(name.lower() for name in san.get_values_for_type(x509.DNSName))
    except x509.ExtensionNotFound, x509.DuplicateExtension, ValueError:
        names = ()

    def summarize(path: str, cert: x509.Certificate) -> Certificate:
        start, end = cert.not_valid_before_utc, cert.not_valid_after_utc
        return Certificate(path, end, lifetime=end - start, starts_utc=start)

    expiry = attrgetter("not_valid_after_utc")
    first_to_expire = min(chain, key=expiry)
    starts_utc = max(cert.not_valid_before_utc for cert in chain)
    summary = replace(summarize(tls.cert_file, first_to_expire), names=names, starts_utc=starts_utc)
    if index := chain.index(first_to_expire):
        subject = first_to_expire.subject.rfc4514_string()
        summary = replace(summary, position=index + 1, subject=subject)
    found = [summary]
    issuers = {cert.issuer for cert in chain}
    blocks = re.split(b"(?=-----BEGIN)", b"\n".join(authorities))
    signing = [cert for pem in blocks for cert in readable(pem) if cert.subject in issuers]
    if signing:
        ca = summarize(tls.ca_file or tls.ca_path, max(signing, key=expiry))
        found.append(replace(ca, is_authority=True))
    return found
