"""Finds security settings that are missing or ineffective, given the rest of the configuration.

Each warning must end with a sentence of advice, which `svcmesh doctor` shows on its own line.
"""

from collections.abc import Iterator

from svcmesh.config.settings.agent import AgentConfig


def server_tls_gaps(config: AgentConfig) -> Iterator[str]:
    """Yield a warning for each weak or ineffective RPC TLS setting.

    This covers `auto_encrypt.allow_tls`, and servers that have a certificate and a CA but do not
    verify their peers.
    """
    rpc = config.tls.internal_rpc
    if config.tls.issues_certificates:
        if not (config.server and rpc.cert_file):
            yield (
                "auto_encrypt.allow_tls is set, but only a server with cert_file can issue client "
                "certificates. Set cert_file if this agent is a server, or else remove allow_tls"
            )
        elif not (config.acl.enabled and config.acl.default_policy == "deny"):
            yield (
                "auto_encrypt.allow_tls is set, but ACLs are disabled or allow by default: any "
                "host that can join the gossip pool can obtain a client certificate. "
                'Enable ACLs with default_policy = "deny"'
            )
    if not (config.server and rpc.cert_file and (rpc.ca_file or rpc.ca_path)):
        return
    if not rpc.verify_incoming:
        yield (
            "verify_incoming is not set: this server has a certificate, but port "
            f"{config.ports.server} accepts plaintext connections and agents without a "
            "certificate. Set verify_incoming_rpc = true once all agents use TLS"
        )
    if not config.tls.verify_server_hostname:
        yield (
            "verify_server_hostname is not set: any agent with a certificate from the CA can "
            "impersonate a server. Set it once all servers have server certificates"
        )


def gossip_gaps(config: AgentConfig, *, has_gossip_key: bool) -> Iterator[str]:
    """Yield a warning for each way in which gossip is less protected than intended.

    `has_gossip_key` is not derived from `config` because the keyring can come from `data_dir`.
    """
    if not has_gossip_key:
        if config.tls.verifies_outgoing:
            yield (
                "encrypt is not set: RPC uses TLS, but gossip, which carries the catalog, is "
                "neither encrypted nor authenticated. Set encrypt on all agents"
            )
        return
    if not config.encrypt_verify_incoming:
        yield (
            "encrypt_verify_incoming is false: hosts without the gossip key can join. "
            "Remove the setting once all agents encrypt gossip"
        )
    if not config.encrypt_verify_outgoing:
        yield (
            "encrypt_verify_outgoing is false: gossip is sent in plaintext. "
            "Remove the setting once all agents have the gossip key"
        )
