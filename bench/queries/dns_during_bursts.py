"""Measure the longest wait of a DNS query while a client agent gets a burst of HTTP work.

    python -m bench.queries.dns_during_bursts --bin .venv/bin/svcmesh --bin consul

The catalog has 1,000 hosts (`bench/lib/large_catalog.py`). A separate process sends one query after
another, with a pause of 5 ms. The waits are elapsed time, so the machine must be idle. Requires
openssl, wrk, and root for a network namespace.
"""

import argparse
import asyncio
import multiprocessing
import resource
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

from dnslib import DNSRecord

from bench.lib.agents import Agent, Program, wait_for
from bench.lib.http_clients import WRK
from bench.lib.large_catalog import SERVICES, has_synced, large_catalog
from bench.lib.namespace import enter_namespace

PAUSE_S = 0.005
CLIENTS = 200
SETTINGS = """
cert_file = "{folder}/cert.pem"
key_file = "{folder}/key.pem"
ports {{ https = 8501 }}
limits {{ http_max_conns_per_client = 16000, https_handshake_timeout = "60s" }}
"""


def keep_querying(address: str, longest_s: Synchronized) -> None:
    question = DNSRecord.question(f"{SERVICES[7]}.service.consul").pack()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.connect((address, 8600))
        udp.settimeout(30)
        while True:
            sent_at = time.monotonic()
            udp.send(question)
            udp.recv(4096)
            longest_s.value = max(longest_s.value, time.monotonic() - sent_at)
            time.sleep(PAUSE_S)


def get_at_once(agent: Agent, paths: list[str], tls: ssl.SSLContext | None = None) -> None:
    """Open a connection for each path, and then send all requests together."""

    async def get_all() -> None:
        connect = partial(asyncio.open_connection, agent.address, 8501 if tls else 8500, ssl=tls)
        streams = await asyncio.gather(*(connect() for _ in paths))
        for path, (_, writer) in zip(paths, streams, strict=True):
            writer.write(f"GET {path} HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n".encode())
        for reader, writer in streams:
            response = await reader.read()
            assert response[9:12] == b"200", response[:500]
            writer.close()

    asyncio.run(get_all())


def flood(agent: Agent, path: str) -> None:
    url = f"http://{agent.address}:8500{path}"
    subprocess.run([*WRK, f"-c{CLIENTS}", "-d2", url], check=True, capture_output=True)


def bursts(agent: Agent, folder: Path) -> dict[str, Callable[[], None]]:
    tls = ssl.create_default_context(cafile=folder / "cert.pem")
    tls.check_hostname = False
    discovery = [f"/v1/health/service/{name}?stale" for name in SERVICES]
    peers = ["/v1/status/peers"] * CLIENTS
    return {
        "no burst": partial(time.sleep, 2),
        "Prometheus discovers all services": partial(get_at_once, agent, discovery),
        f"{CLIENTS} TLS handshakes": partial(get_at_once, agent, peers, tls),
        f"{CLIENTS} clients read /v1/agent/self": partial(flood, agent, "/v1/agent/self"),
    }


def measure(command: str, folder: Path) -> None:
    with large_catalog(Program(command)) as agents:
        program = Program(command, extra_flags=(f"-hcl={SETTINGS.format(folder=folder)}",))
        agents.append(client := Agent(1, program, agents[0].log.parent))
        wait_for(has_synced, client)
        longest_s = multiprocessing.Value("d")
        querying = multiprocessing.Process(target=keep_querying, args=(client.address, longest_s))
        querying.start()
        try:
            for name, burst in bursts(client, folder).items():
                time.sleep(1)
                longest_s.value = 0.0
                burst()
                time.sleep(0.5)
                assert querying.is_alive(), "a query got no response"
                print(f"{command}, {name}: {1000 * longest_s.value:.0f} ms", flush=True)
        finally:
            querying.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    options = parser.parse_args()
    enter_namespace()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with tempfile.TemporaryDirectory() as folder:
        create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a"
        files = "-keyout", "key.pem", "-out", "cert.pem"
        subprocess.run([*create.split(), *files], cwd=folder, check=True, capture_output=True)
        for command in options.bin:
            measure(command, Path(folder))


if __name__ == "__main__":
    main()
