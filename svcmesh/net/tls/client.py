"""The TLS client context, which accepts the same trust anchors and host names as Go's crypto/tls.

Consul and its tools are written in Go, so existing certificates are made for its rules. OpenSSL's
defaults are stricter, and differ between Python versions. Protocol versions and ciphers are left to
the caller.
"""

import os
import re
import ssl
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, Self

from svcmesh.lib.files import CREDENTIAL_FILE, read_limited
from svcmesh.net.tls.host_names import is_valid_for
from svcmesh.net.tls.standard import StandardContext

SYSTEM_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""Go trusts the first of these files that exists, unless `SSL_CERT_FILE` is set."""
SYSTEM_DIRECTORIES: Final = ("/etc/ssl/certs", "/etc/pki/tls/certs")
"""Go also trusts every file in these directories, unless `SSL_CERT_DIR` is set."""

_HOSTNAME_MISMATCH: Final = 62
"""OpenSSL's `X509_V_ERR_HOSTNAME_MISMATCH`."""
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{8}\.\d+")
_PEM_CERTIFICATE: Final = re.compile(
    r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----"
)


class _Object(ssl.SSLObject):
    host: str

    def do_handshake(self) -> None:
        super().do_handshake()
        _verify_host(self)


class _Socket(ssl.SSLSocket):
    host: str

    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _verify_host(self)


class ClientContext(StandardContext):
    """A client context that verifies certificates. It trusts no CA until one is added.

    OpenSSL verifies the chain. The host name is verified here, at the end of `do_handshake`,
    because OpenSSL's rules for wildcards cannot be configured to match Go's.
    """

    sslobject_class = _Object
    sslsocket_class = _Socket
    check_hostname = True
    """Whether to verify the host name. Hides the property that switches on OpenSSL's check."""
    other_names: tuple[str, ...] = ()
    """Names that are accepted in place of a connection's host name."""

    def __new__(cls) -> Self:
        """Create the context. `SSLContext` takes its protocol here, not in `__init__`."""
        context = super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)
        StandardContext.check_hostname.__set__(context, False)  # type: ignore[attr-defined]
        # Trust a CA even if it is not self-signed. Unlike `ssl.create_default_context`,
        # do not set VERIFY_X509_STRICT, which rejects many corporate CAs.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.options |= ssl.OP_LEGACY_SERVER_CONNECT  # Accept servers that predate RFC 5746.
        return context

    def skip_verification(self) -> None:
        """Accept any certificate."""
        self.check_hostname, self.verify_mode = False, ssl.CERT_NONE

    def trust_system(self) -> None:
        """Trust the CAs of the operating system and of this Python's OpenSSL. Blocks on I/O."""
        paths = ssl.get_default_verify_paths()
        bundles = [paths.cafile or ""]
        if not os.environ.get("SSL_CERT_FILE"):
            bundles.append(next(filter(os.path.isfile, SYSTEM_BUNDLES), ""))
        loaded: set[object] = set()
        for bundle in _new_files(bundles, loaded):
            with suppress(OSError):
                self.trust_file(bundle)
        given = os.environ.get("SSL_CERT_DIR")
        directories = given.split(":") if given else [paths.capath or "", *SYSTEM_DIRECTORIES]
        for directory in filter(os.path.isdir, directories):
            self._trust_directory(directory, loaded, is_recursive=False)

    def trust_file(self, path: str) -> None:
        """Trust the certificates in a PEM file, and skip those that are damaged.

        Raises:
            OSError: The file is unreadable or has no valid certificate.
        """
        try:
            self.load_verify_locations(cafile=path)
        except ssl.SSLError:
            if not self._trust_each(path):
                raise

    def trust_directory(self, path: str) -> None:
        """Trust the certificates in all files below `path`, whatever their names."""
        self._trust_directory(path, set(), is_recursive=True)

    def _trust_directory(self, path: str, loaded: set[object], *, is_recursive: bool) -> None:
        # OpenSSL reads the files with hashed names on demand, which is much faster.
        self.load_verify_locations(capath=path)
        for directory, _, names in os.walk(path):
            if directory == path:
                hashed = filter(_HASHED_NAME.fullmatch, names)
                loaded.update(_identity(os.path.join(path, name)) for name in hashed)
            for file in _new_files([os.path.join(directory, name) for name in names], loaded):
                self._trust_each(file)
            if not is_recursive:
                return

    def _trust_each(self, path: str) -> bool:
        """Trust each valid certificate in a file. Return False if there is none."""
        try:
            text = read_limited(path, CREDENTIAL_FILE).decode("ascii", "ignore")
        except OSError:
            return False
        has_any = False
        for certificate in _PEM_CERTIFICATE.findall(text):
            with suppress(ssl.SSLError):
                self.load_verify_locations(cadata=certificate)
                has_any = True
        return has_any

    def wrap_bio(  # type: ignore[override]  # Callers pass the other arguments by keyword.
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        *,
        server_hostname: str | None = None,
        **options: Any,  # noqa: ANN401 -- passed on
    ) -> ssl.SSLObject:
        """Wrap the buffers of a connection to `server_hostname`."""
        name = _sni(server_hostname)
        connection = super().wrap_bio(incoming, outgoing, server_hostname=name, **options)
        assert isinstance(connection, _Object)
        connection.host = server_hostname or ""
        return connection

    def wrap_socket(  # type: ignore[override]  # A deferred handshake could skip the host check.
        self,
        sock: Any,  # noqa: ANN401 -- passed on
        *,
        server_hostname: str | None = None,
    ) -> ssl.SSLSocket:
        """Wrap a connected, blocking socket, and perform the handshake."""
        connection = super().wrap_socket(
            sock, server_hostname=_sni(server_hostname), do_handshake_on_connect=False
        )
        assert isinstance(connection, _Socket)
        connection.host = server_hostname or ""
        try:
            connection.do_handshake()
        except BaseException:
            connection.close()
            raise
        return connection


def _sni(host: str | None) -> str | None:
    """Remove a trailing dot, which SNI forbids (RFC 6066, section 3), and an IPv6 zone."""
    return host and host.partition("%")[0].rstrip(".")


def _verify_host(connection: _Object | _Socket) -> None:
    context = connection.context
    assert isinstance(context, ClientContext)
    if not context.check_hostname:
        return
    certificate = connection.getpeercert() or {}
    if any(is_valid_for(certificate, host) for host in (connection.host, *context.other_names)):
        return
    reason = f"Hostname mismatch, certificate is not valid for '{connection.host}'."
    text = f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {reason}"
    error = ssl.SSLCertVerificationError(int(ssl.SSL_ERROR_SSL), text)
    error.verify_code, error.verify_message = _HOSTNAME_MISMATCH, reason
    error.library, error.reason = "SSL", "CERTIFICATE_VERIFY_FAILED"
    raise error


def _identity(path: str) -> object:
    """Return a value that is equal for all links to a regular file. None for anything else."""
    with suppress(OSError):
        if os.path.isfile(path):
            status = os.stat(path)
            return status.st_dev, status.st_ino
    return None


def _new_files(paths: list[str], loaded: set[object]) -> Iterator[str]:
    """Yield the regular files that are not in `loaded` yet, and add them to it."""
    for path in paths:
        if (identity := _identity(path)) is not None and identity not in loaded:
            loaded.add(identity)
            yield path
