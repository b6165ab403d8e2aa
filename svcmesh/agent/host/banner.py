"""The text that an agent prints at startup, besides its log."""

from collections.abc import Iterator

from svcmesh import __version__
from svcmesh.agent.agent import Agent
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.lib.domains import display_domain
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.addresses import reachable_host
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.revision import revision


def banner(agent: Agent) -> str:
    """Return the startup banner with the agent's identity and addresses, in Consul's format.

    In development mode, it omits what does not apply.
    """
    config = agent.config
    ports = config.ports
    wan = f", WAN: {ports.serf_wan}" if config.server and ports.serf_wan > 0 else ""
    encrypted = {
        "Gossip": agent.parts.lan.pool.keys is not None,
        "TLS-Outgoing": config.tls.verifies_outgoing,
        "TLS-Incoming": config.tls.internal_rpc.verify_incoming,
    }
    clients = " ".join(dict.fromkeys(config.http_addrs + config.dns_addrs))
    client_ports = ", ".join(
        f"{name}: {port}"
        for name, port in (("HTTP", ports.http), ("HTTPS", ports.https), ("DNS", ports.dns))
        if port > 0 or not config.dev
    )
    mode = f"Bootstrap: {str(config.bootstrap).lower()}"
    if config.dev:
        mode = "development mode"
    rows = {
        "Version": f"'{__version__}'",
        "Revision": f"'{revision()}'",
        "Node ID": f"'{agent.parts.node_id}'",
        "Node name": f"'{config.node_name}'",
        "Datacenter": f"'{config.datacenter}'",
        "Server": f"{str(config.server).lower()} ({mode})",
        "Client Addr": f"[{clients}] ({client_ports})",
        "Cluster Addr": f"{config.advertise_addr} (LAN: {ports.serf_lan}{wan})",
        "Encrypt": ", ".join(
            f"{label}: {str(is_so).lower()}" for label, is_so in encrypted.items()
        ),
    }
    lines = _aligned(rows)
    return "\n".join([*lines, "", "==> Log data will now stream in as it occurs:", ""])


def running_notice(config: AgentConfig) -> str:
    """Return the text for an agent that has started. In development mode, it says what to try."""
    steps = dict(first_steps(config)) if config.dev else {}
    suggestions = ["", "==> Try it:", *_aligned(steps), ""] if steps else []
    return "\n".join([*suggestions, "==> svcmesh agent running!"])


def first_steps(config: AgentConfig) -> Iterator[tuple[str, str]]:
    """Yield the labeled URL and commands that reach this agent from its own host."""
    # Lazy import: only a development agent needs it.
    from svcmesh.net.api_connection import DEFAULT_ADDRESS

    tcp = (one for one in http_listeners(config) if isinstance(one, TcpAddress))
    if (http := next(tcp, None)) is not None:
        address = join_host_port(reachable_host(http.host), http.port)
        url = f"{'https' if http.is_tls else 'http'}://{address}"
        if config.ui_config.enabled:
            yield "Web UI", f"{url}/ui/"
        flag = "" if url == f"http://{DEFAULT_ADDRESS}" else f" -http-addr={url}"
        yield "Command line", f"svcmesh members{flag}"
    if config.ports.dns > 0 and config.dns_addrs:
        # Every server registers the service `consul`, so this name exists from the start.
        name = f"consul.service.{display_domain(config.domain, config.alt_domain)}"
        yield "DNS", f"dig @{reachable_host(config.dns_addrs[0])} -p {config.ports.dns} {name}"


def _aligned(rows: dict[str, str]) -> list[str]:
    return [f"{label:>18}: {value}" for label, value in rows.items()]
