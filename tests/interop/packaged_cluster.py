"""A cluster of containers that run the Debian package, set up as in docs/operate/deployment.md."""

import contextlib
import json
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.interop.machines import Machine, boot_machine
from tests.interop.processes import fetch, wait_until
from tests.support.networks import temporary_network

SERVERS = {"s1": "192.0.2.11", "s2": "192.0.2.12", "s3": "192.0.2.13"}
CLIENTS = {"c1": "192.0.2.21", "c2": "192.0.2.22"}
MANAGEMENT_TOKEN = "0b6f7f0c-3c0e-4f6b-8a51-7d2c9e4b1a33"
DISCOVERY_RULES = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'


@dataclass(frozen=True)
class Host:
    name: str
    address: str
    machine: Machine

    def http(self, path: str, body: object = None, *, token: str = MANAGEMENT_TOKEN) -> Any:  # JSON
        """Send a GET request to the host's agent, or a PUT request if there is a body."""
        request = urllib.request.Request(
            f"http://{self.address}:8500{path}",
            method="GET" if body is None else "PUT",
            data=None if body is None else json.dumps(body).encode(),
            headers={"X-Consul-Token": token} if token else {},
        )
        return json.loads(fetch(request).strip() or "null")

    def svcmesh(self, arguments: str) -> str:
        """Run the installed program with the management token, and return its output."""
        return self.machine.shell(f"CONSUL_HTTP_TOKEN={MANAGEMENT_TOKEN} svcmesh {arguments}")

    def install(self, package: Path) -> None:
        """Install or upgrade the package, which starts or restarts the agent."""
        # Triggers would only rebuild the index of man pages, which is slow.
        self.machine.shell(f"dpkg --no-triggers --install {package}")
        assert self.machine.state("svcmesh") == "active", self.journal()

    def journal(self) -> str:
        return self.machine.shell("journalctl --unit=svcmesh --output=short-monotonic")

    def wait_until_servers_are_healthy(self) -> None:
        def are_healthy() -> bool:
            state = self.http("/v1/operator/autopilot/state")
            return state["Healthy"] and len(state["Voters"]) == len(SERVERS)

        wait_until(are_healthy, what=lambda: f"healthy servers\n{self.journal()}", every_s=0.2)


@contextlib.contextmanager
def packaged_cluster(folder: Path, package: Path, *, shared: Path) -> Iterator[list[Host]]:
    """Start three servers and two clients with ACLs, TLS, gossip encryption and the mesh.

    Every host has an instance of the service `web`, and can read the directory `shared`. The block
    runs in a network namespace whose only neighbors are the hosts.
    """
    addresses = SERVERS | CLIENTS
    _write_configurations(folder)
    with contextlib.ExitStack() as stack:
        hosts = [
            Host(name, address, stack.enter_context(boot_machine(folder / name, shared=[shared])))
            for name, address in addresses.items()
        ]
        stack.enter_context(temporary_network())
        connect(hosts)
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(lambda host: _provision(host, package), hosts))
        hosts[0].wait_until_servers_are_healthy()
        _create_tokens(hosts)
        check = {"TCP": "127.0.0.1:8080", "Interval": "1s", "Timeout": "30s"}
        for host in hosts:
            host.http("/v1/agent/service/register", {"Name": "web", "Port": 8080, "Check": check})
        yield hosts


def _write_configurations(folder: Path) -> None:
    def create(*arguments: str) -> None:
        subprocess.check_output([sys.executable, "-m", "svcmesh", "tls", *arguments], cwd=folder)

    create("ca", "create")
    for name in SERVERS | CLIENTS:
        role = "server" if name in SERVERS else "client"
        target = folder / name / "files/etc/svcmesh.d/tls"
        target.mkdir(parents=True)
        create("cert", "create", f"-{role}")
        shutil.copy(folder / "consul-agent-ca.pem", target / "ca.pem")
        (folder / f"dc1-{role}-consul-0.pem").rename(target / "agent.pem")
        (folder / f"dc1-{role}-consul-0-key.pem").rename(target / "agent-key.pem")
        (target.parent / "svcmesh.json").write_text(json.dumps(_settings(name)))


def _settings(name: str) -> dict[str, Any]:
    settings: dict[str, Any] = {
        "node_name": name,
        "data_dir": "/var/lib/svcmesh",
        "bind_addr": (SERVERS | CLIENTS)[name],
        "client_addr": "0.0.0.0",
        "retry_join": list(SERVERS.values()),
        "retry_interval": "1s",
        "leave_on_terminate": False,
        "encrypt": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=",
        "ca_file": "/etc/svcmesh.d/tls/ca.pem",
        "cert_file": "/etc/svcmesh.d/tls/agent.pem",
        "key_file": "/etc/svcmesh.d/tls/agent-key.pem",
        "verify_outgoing": True,
        "verify_server_hostname": True,
        "connect": {"enabled": True},
        "acl": {"enabled": True, "default_policy": "deny", "enable_token_persistence": True},
    }
    if name in SERVERS:
        settings |= {"server": True, "bootstrap_expect": len(SERVERS), "verify_incoming": True}
        settings["acl"]["tokens"] = {"initial_management": MANAGEMENT_TOKEN}
    return settings


def connect(hosts: list[Host], *, own_address: str = "192.0.2.1") -> None:
    """Create a bridge in the current network namespace, and attach every host to it."""
    commands = f"link add switch up type bridge\naddress add {own_address}/24 dev switch"
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    for host in hosts:
        attach(host)


def attach(host: Host) -> None:
    """Attach a host to the bridge that `connect` created."""
    link = f"link add {host.name} up master switch type veth peer eth0 netns"
    subprocess.run(["ip", *link.split(), str(host.machine.init_pid)], check=True)
    host.machine.shell(f"ip address add {host.address}/24 dev eth0; ip link set eth0 up")


def _provision(host: Host, package: Path) -> None:
    # If the host is itself a container, it may have a policy that keeps packages from starting.
    host.machine.shell("""
        rm -f /usr/sbin/policy-rc.d
        chmod -R a+rX /etc/svcmesh.d
        systemd-run --unit=web python3 -m http.server --directory /srv 8080
    """)
    host.install(package)


def _create_tokens(hosts: list[Host]) -> None:
    """Give every agent its token, and allow discovery without a token."""
    first = hosts[0]
    wait_until(lambda: first.http("/v1/acl/token/self"), what="the management token")
    first.http("/v1/acl/policy", {"Name": "find", "Rules": DISCOVERY_RULES})
    first.svcmesh("acl token update -id=anonymous -policy-name=find")
    for host in hosts:
        identity = {"NodeName": host.name, "Datacenter": "dc1"}
        token = first.http("/v1/acl/token", {"NodeIdentities": [identity]})["SecretID"]
        wait_until(lambda host=host: host.http("/v1/acl/token/self"), what=f"ACLs on {host.name}")
        host.http("/v1/agent/token/agent", {"Token": token})
