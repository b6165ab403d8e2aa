"""Finds security settings that are missing or ineffective, given the rest of the configuration."""

from collections.abc import Iterator
from ipaddress import ip_address

from svcmesh.config.advice import ConfigWarning
from svcmesh.config.network import UNIX
from svcmesh.config.settings.agent import AgentConfig


def server_tls_gaps(config: AgentConfig) -> Iterator[ConfigWarning]:
    """Yield a warning for each weak or ineffective RPC TLS setting.

    This covers `auto_encrypt.allow_tls`, and servers that have a certificate and a CA but do not
    verify their peers.
    """
    rpc = config.tls.internal_rpc
    if config.tls.issues_certificates:
        if not (config.server and rpc.cert_file):
            yield ConfigWarning(
                "auto_encrypt.allow_tls is set, but only a server with cert_file can issue client "
                "certificates",
                "Set cert_file if this agent is a server, or else remove allow_tls",
            )
        elif not (config.acl.enabled and config.acl.default_policy == "deny"):
            yield ConfigWarning(
                "auto_encrypt.allow_tls is set, but ACLs are disabled or allow by default: any "
                "host that can join the gossip pool can obtain a client certificate",
                'Enable ACLs with default_policy = "deny"',
            )
    if not (config.server and rpc.cert_file and (rpc.ca_file or rpc.ca_path)):
        return
    if not rpc.verify_incoming:
        yield ConfigWarning(
            "verify_incoming is not set: this server has a certificate, but port "
            f"{config.ports.server} accepts plaintext connections and agents without a "
            "certificate",
            "Set verify_incoming_rpc = true once all agents use TLS",
        )
    if not config.tls.verify_server_hostname:
        yield ConfigWarning(
            "verify_server_hostname is not set: any agent with a certificate from the CA can "
            "impersonate a server",
            "Set it once all servers have server certificates",
        )


def script_check_gaps(config: AgentConfig) -> Iterator[ConfigWarning]:
    """Yield a warning if other hosts can register script checks without any credential."""
    if not config.enable_script_checks:
        return
    if config.acl.enabled and config.acl.default_policy == "deny":
        return
    writers = config.http_config.allow_write_http_from
    if writers and all(network.is_loopback for network in writers):
        return
    addresses = [*config.http_addrs] if config.ports.http > 0 else []
    if config.ports.https > 0 and not config.tls.https.verify_incoming:
        addresses += config.https_addrs
    exposed = [ip for ip in addresses if not (ip.startswith(UNIX) or ip_address(ip).is_loopback)]
    if exposed:
        yield ConfigWarning(
            f"enable_script_checks is set, the HTTP API listens on {exposed[0]}, and ACLs are "
            "disabled or allow by default: any client of the API can run commands on this host",
            'Use enable_local_script_checks instead, or enable ACLs with default_policy = "deny". '
            "Before you turn enable_script_checks off, move each registered script into a "
            "configuration file and deregister its saved check, which would otherwise be critical",
        )


def gossip_gaps(config: AgentConfig, *, has_gossip_key: bool) -> Iterator[ConfigWarning]:
    """Yield a warning for each way in which gossip is less protected than intended.

    `has_gossip_key` is not derived from `config` because the keyring can come from `data_dir`.
    """
    if not has_gossip_key:
        if config.tls.verifies_outgoing:
            yield ConfigWarning(
                "encrypt is not set: RPC uses TLS, but gossip, which carries the catalog, is "
                "neither encrypted nor authenticated",
                "Set encrypt on all agents",
            )
        return
    if not config.encrypt_verify_incoming:
        yield ConfigWarning(
            "encrypt_verify_incoming is false: hosts without the gossip key can join",
            "Remove the setting once all agents encrypt gossip",
        )
    if not config.encrypt_verify_outgoing:
        yield ConfigWarning(
            "encrypt_verify_outgoing is false: gossip is sent in plaintext",
            "Remove the setting once all agents have the gossip key",
        )
