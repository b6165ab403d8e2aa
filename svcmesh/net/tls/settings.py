"""Settings from which the TLS contexts are built."""

from msgspec import Struct


class TlsProfile(Struct, frozen=True, kw_only=True):
    """Files and options for one protocol. An empty path means that there is no such file."""

    cert_file: str
    key_file: str
    ca_file: str
    ca_path: str
    """A directory of CA certificates. Ignored if `ca_file` is set."""
    verify_incoming: bool
    """Whether clients must present a certificate."""
    min_version: str
    """`tls10`, `tls11`, `tls12` or `tls13`."""
    cipher_suites: tuple[str, ...]
    """OpenSSL names. Empty means OpenSSL's defaults."""


class CheckTls(Struct, frozen=True):
    """The agent's certificate and CAs, for use by health checks."""

    files: TlsProfile
    server_name: str
    """A name that is accepted in certificates besides the host name of a check's target."""
    fingerprint: bytes
    """Changes when a reload finds different files."""


class TlsSettings(Struct, frozen=True, kw_only=True):
    """Everything that `TlsMaterial` needs."""

    internal_rpc: TlsProfile
    https: TlsProfile
    grpc: TlsProfile
    serves_https: bool
    serves_grpc: bool
    calls_consul: bool
    """Whether client contexts for Consul's HTTPS API are needed."""
    verify_outgoing: bool
    """Whether outgoing RPC connections use TLS."""
    verify_server_hostname: bool
    """Whether server certificates must be valid for `server.DATACENTER.DOMAIN`."""
    non_mesh_cas: tuple[str, ...]
    """Fingerprints of CAs that may certify servers despite a SPIFFE URI (`mesh_ca.py`)."""
    is_used_by_checks: bool
    """Whether health checks use the certificate and CAs of `internal_rpc`."""
    server_name: str
    """See `CheckTls`."""
    is_server: bool
    datacenter: str
    domains: tuple[str, ...]
    rpc_handshake_timeout_s: float
    rpc_max_conns_per_client: int
    """0 means no limit."""
    revision: str
    """An opaque value. A reload takes effect only if this or the content of a file changed."""
