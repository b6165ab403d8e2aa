"""TLS settings."""

from dataclasses import dataclass

from svcmesh.config.setting import BOOL, STRINGS, S, group, setting

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class TlsFiles:
    """Certificate files, verification options and protocol options for TLS."""

    cert_file: str = setting("cert_file", S, "", reloadable=True,
        aliases=("tls.defaults.cert_file",),
        doc="This agent's certificate in PEM format, followed by any intermediate certificates.")
    key_file: str = setting("key_file", S, "", reloadable=True,
        aliases=("tls.defaults.key_file",),
        doc="Private key for cert_file, in PEM format.")
    ca_file: str = setting("ca_file", S, "", reloadable=True,
        aliases=("tls.defaults.ca_file",),
        doc="CA certificates in PEM format, used to verify peers.")
    ca_path: str = setting("ca_path", S, "", reloadable=True,
        aliases=("tls.defaults.ca_path",),
        doc="Directory of CA certificate files, all of which are loaded. ca_file takes precedence.")
    verify_incoming: bool = setting("verify_incoming", BOOL, False, reloadable=True,
        aliases=("tls.defaults.verify_incoming",),
        doc="Require client certificates for RPC, HTTPS and xDS with TLS. Requires ca_file and "
            "cert_file. To exempt xDS, as Consul does, set `tls.grpc.verify_incoming = false`.")
    verify_outgoing: bool = setting("verify_outgoing", BOOL, False, reloadable=True,
        aliases=("tls.defaults.verify_outgoing",),
        doc="Use TLS for all connections to servers, and verify their certificates. Requires "
            "ca_file.")
    tls_min_version: str = setting("tls_min_version", S, "tls12", reloadable=True,
        aliases=("tls.defaults.tls_min_version",), synonyms=(("TLS_AUTO", "tls12"), ("", "tls12")),
        choices=("tls10", "tls11", "tls12", "tls13", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"),
        doc="Minimum TLS version. OpenSSL refuses TLS 1.0 and 1.1 whatever the value.")
    tls_cipher_suites: tuple[str, ...] = setting("tls_cipher_suites", S, "", reloadable=True,
        aliases=("tls.defaults.tls_cipher_suites",),
        doc="Comma-separated cipher suites for TLS 1.2 and earlier, by RFC name, such as "
            "`TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256`. Default: OpenSSL's defaults.")


@dataclass(frozen=True, kw_only=True, slots=True)
class TlsConfig:
    """TLS settings for RPC (port 8300), HTTPS and xDS. Gossip uses `encrypt` instead.

    All of these settings except `auto_encrypt` are reloadable, and every reload rereads the files.
    """

    defaults: TlsFiles = group(TlsFiles)
    internal_rpc: TlsFiles = group(TlsFiles, place="tls.internal_rpc")
    """Effective settings for RPC between agents, with defaults filled in."""
    https: TlsFiles = group(TlsFiles, place="tls.https")
    """Effective settings for HTTPS."""
    grpc: TlsFiles = group(TlsFiles, place="tls.grpc")
    """Effective settings for xDS."""
    verify_incoming_https: bool = setting("verify_incoming_https", BOOL, False, reloadable=True,
        doc="Require a client certificate for HTTPS.")
    verify_incoming_rpc: bool = setting("verify_incoming_rpc", BOOL, False, reloadable=True,
        doc="Require TLS and a client certificate for RPCs to this server. Otherwise a server with "
            "a certificate accepts both TLS and plaintext, which allows enabling TLS on a running "
            "cluster.")
    verify_server_hostname: bool = setting("verify_server_hostname", BOOL, False, reloadable=True,
        aliases=("tls.internal_rpc.verify_server_hostname", "tls.defaults.verify_server_hostname"),
        doc="Enable verify_outgoing, and require server certificates to be valid for "
            "`server.DATACENTER.DOMAIN` (domain or alt_domain). With verify_incoming_rpc, only "
            "agents with such a certificate can act as servers.")
    non_mesh_cas: tuple[str, ...] = setting("tls_non_mesh_cas", STRINGS, (), reloadable=True,
        doc="SHA-256 fingerprints of CA certificates that may certify servers although they have "
            "a Consul SPIFFE URI. Never list a CA whose key the service mesh has had. Not "
            "available in Consul.")
    is_used_by_checks: bool = setting("enable_agent_tls_for_checks", BOOL, False, reloadable=True,
        doc="Make health checks trust ca_file or ca_path in addition to the system's CAs, and "
            "present cert_file if the target asks for a client certificate.")
    server_name: str = setting("server_name", S, "", reloadable=True,
        doc="With enable_agent_tls_for_checks, a name that checks without `tls_server_name` accept "
            "in certificates besides their target's host. Default: the node name. Unlike in "
            "Consul, RPC does not use it.")
    ca_key_file: str = setting("ca_key_file", S, "", reloadable=True,
        doc="On a server, the private key of a CA in ca_file. It is needed for join tokens. "
            "Without cert_file, the server signs and renews its own certificate with it.")
    requests_certificate: bool = setting("auto_encrypt.tls", BOOL, False,
        doc="On a client agent, obtain and renew the certificate for RPC from the servers. "
            "Enables verify_outgoing. Requires ca_file, and an agent token with `node:write`. "
            "A certificate that a wrong clock has made invalid is replaced once the clocks are "
            "correct.")
    issues_certificates: bool = setting("auto_encrypt.allow_tls", BOOL, False,
        doc="On a server, issue certificates to client agents that set auto_encrypt.tls. Enables "
            "connect.enabled. Requires cert_file or ca_key_file.")

    @property
    def verifies_outgoing(self) -> bool:
        """Whether RPCs to servers use TLS.

        As in Consul, `verify_server_hostname` and `auto_encrypt.tls` imply `verify_outgoing`.
        """
        is_implied = self.verify_server_hostname or self.requests_certificate
        return self.internal_rpc.verify_outgoing or is_implied
