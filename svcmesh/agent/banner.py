"""The text that an agent prints at startup, before its log."""

from svcmesh import __version__
from svcmesh.agent.agent import Agent
from svcmesh.revision import revision


def banner(agent: Agent) -> str:
    """Return the startup banner with the agent's identity and addresses, in Consul's format."""
    config = agent.config
    ports = config.ports
    wan = f", WAN: {ports.serf_wan}" if config.server and ports.serf_wan > 0 else ""
    encrypted = {
        "Gossip": agent.parts.lan.pool.keys is not None,
        "TLS-Outgoing": config.tls.verifies_outgoing,
        "TLS-Incoming": config.tls.internal_rpc.verify_incoming,
    }
    clients = " ".join(dict.fromkeys(config.http_addrs + config.dns_addrs))
    rows = {
        "Version": f"'{__version__}'",
        "Revision": f"'{revision()}'",
        "Node ID": f"'{agent.parts.node_id}'",
        "Node name": f"'{config.node_name}'",
        "Datacenter": f"'{config.datacenter}'",
        "Server": f"{str(config.server).lower()} (Bootstrap: {str(config.bootstrap).lower()})",
        "Client Addr": f"[{clients}] (HTTP: {ports.http}, HTTPS: {ports.https}, DNS: {ports.dns})",
        "Cluster Addr": f"{config.advertise_addr} (LAN: {ports.serf_lan}{wan})",
        "Encrypt": ", ".join(
            f"{label}: {str(is_so).lower()}" for label, is_so in encrypted.items()
        ),
    }
    lines = [f"{label:>18}: {value}" for label, value in rows.items()]
    return "\n".join([*lines, "", "==> Log data will now stream in as it occurs:", ""])
