"""The settings of a running Consul agent, and of the agent that replaces it."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from svcmesh.config import AgentConfig, load_config
from svcmesh.migration.host.compatibility import RunningConsul
from svcmesh.migration.host.protections import Protection
from tests.svcmesh.migration.host.recorded import NODE_ID, WORKER

API = {"ID": "api", "Service": "api", "Tags": [], "Port": 80}
SERVICES = {"api": API, "worker-7": WORKER["Service"]}


def configured(tmp_path: Path, *fragments: str) -> AgentConfig:
    flags = {
        "node": "web-1", "bind": "127.0.0.1", "advertise": "127.0.0.11",
        "data-dir": str(tmp_path), "hcl": ['node_meta { rack = "a1" }', *fragments],
    }  # fmt: skip
    return load_config(flags, [])


def running(
    services: dict[str, Any] = SERVICES, checks: dict[str, Any] | None = None, **debug: object
) -> RunningConsul:
    """Return the relevant parts of a Consul 1.8.7 agent's API responses."""
    itself = {
        "Config": {"Datacenter": "dc1", "NodeName": "web-1", "NodeID": NODE_ID, "Server": False},
        "Meta": {"consul-network-segment": "", "rack": "a1"},
        "DebugConfig": {
            "AdvertiseAddrLAN": "127.0.0.11", "HTTPPort": 8500, "HTTPSPort": -1, "DNSPort": 8600,
            "SerfPortLAN": 8301, "DNSDomain": "consul.", **debug,
        },
    }  # fmt: skip
    return RunningConsul(itself, services, checks or {})


CONSUL_1_8: dict[str, Any] = {
    "Version": "1.8.7", "ServerMode": False, "HTTPSAddrs": [], "TLSMinVersion": "tls12",
    "VerifyIncoming": False, "VerifyIncomingRPC": False, "VerifyIncomingHTTPS": False,
    "VerifyOutgoing": False, "VerifyServerHostname": False,
    "EncryptVerifyIncoming": True, "EncryptVerifyOutgoing": True,
    "ACLsEnabled": False, "ACLDefaultPolicy": "allow", "ACLEnableKeyListPolicy": False,
}  # fmt: skip
"""The defaults."""
GOSSIP = {Protection.GOSSIP_INCOMING, Protection.GOSSIP_OUTGOING}


def without(settings: Mapping[str, object], name: str) -> dict[str, object]:
    return {key: value for key, value in settings.items() if key != name}
