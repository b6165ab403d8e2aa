"""Compare the load on a Consul server from coexistence-mode agents and Consul client agents.

    CONSUL_BINARY=consul python -m bench.migration.coexistence --hosts 20 --watched 20 --seconds 30

Each host runs a blocking query for every watched service, and one service changes per second. The
kind `guests` is svcmesh in coexistence mode. With --https, it connects to the server over HTTPS.
"""

import argparse
import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import aiohttp
import psutil

from tests.interop.processes import Child, killed_on_exit

SERVER = "127.0.86.1"
STARTED_AT_ONCE = 2
CA = "consul-agent-ca.pem"
CONNECTION_LIMIT = "-hcl=limits { http_max_conns_per_client = 10000 }"
"""Raises the per-client limit, because all hosts connect from the same loopback address."""


def consul(name: str, address: str, folder: Path, *flags: str) -> Child:
    """Start a Consul agent."""
    program = os.environ.get("CONSUL_BINARY") or shutil.which("consul")
    assert program, "no Consul binary: put one into PATH, or its path into CONSUL_BINARY"
    command = [program, "agent", f"-node={name}", f"-bind={address}", f"-client={address}"]
    return Child([*command, f"-data-dir={folder / name}", *flags], folder / f"{name}.log")


def certificates(folder: Path) -> str:
    """Create a CA and a server certificate, and return the `-hcl` flag that configures them."""
    for what in (["ca", "create"], ["cert", "create", "-server", "-dc", "dc1"]):
        subprocess.run([sys.executable, "-m", "svcmesh_cli", "tls", *what], cwd=folder, check=True)
    files = {"ca_file": CA, "cert_file": "dc1-server-consul-0.pem"}
    files["key_file"] = "dc1-server-consul-0-key.pem"
    lines = "".join(f'{name} = "{folder}/{file}"\n' for name, file in files.items())
    return f"-hcl={lines} ports {{ https = 8501 }}"


def coexisting_agent(name: str, address: str, folder: Path, *flags: str) -> Child:
    """Start a svcmesh agent in coexistence mode."""
    command = [sys.executable, "-m", "svcmesh_cli", "agent", "-node", name, "-bind", address]
    block = f'-hcl=consul {{ servers = ["{SERVER}:8500"] }}'
    if (folder / CA).exists():
        block = f'-hcl=ca_file = "{folder}/{CA}" consul {{ servers = ["https://{SERVER}:8501"] }}'
    more = ["-client", address, "-data-dir", str(folder / name), block, *flags]
    return Child([*command, *more], folder / f"{name}.log")


async def wait_for_response(session: aiohttp.ClientSession, url: str) -> None:
    """Poll `url` until it returns status 200 with a body other than an empty JSON string."""
    while True:
        with contextlib.suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with session.get(url) as response:
                if response.status == 200 and await response.read() != b'""':
                    return
        await asyncio.sleep(0.2)


async def watch(session: aiohttp.ClientSession, url: str, statuses: Counter[str]) -> None:
    """Run blocking queries on `url` indefinitely, and count the responses by status."""
    index = "0"
    while True:
        async with session.get(url, params={"index": index, "wait": "60s"}) as response:
            await response.read()
            index = response.headers.get("X-Consul-Index", "0")
            statuses[str(response.status)] += 1


async def change(session: aiohttp.ClientSession, watched: int) -> None:
    """Re-register one service instance every second."""
    number = 0
    while True:
        service = {"Service": f"s{number % watched}", "Port": 1 + number % 9999}
        body = {"Node": "outside", "Address": "10.9.9.9", "Service": service}
        async with session.put(f"http://{SERVER}:8500/v1/catalog/register", json=body) as answer:
            assert answer.status == 200, await answer.text()
        number += 1
        await asyncio.sleep(1.0)


async def measure(kind: str, options: argparse.Namespace, folder: Path, server: Child) -> None:
    """Start the hosts' agents and print the server's connections, CPU usage and memory."""
    process = psutil.Process(server.process.pid)
    start = coexisting_agent if kind == "guests" else consul
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(connector=connector) as session:
        await wait_for_response(session, f"http://{SERVER}:8500/v1/status/leader")
        changing = asyncio.create_task(change(session, options.watched))
        await asyncio.sleep(1.0 + options.watched)
        hosts, tasks, statuses = list[Child](), [changing], Counter[str]()
        with contextlib.ExitStack() as ending:
            for number in range(options.hosts):
                address = f"127.0.86.{10 + number}"
                hosts.append(start(f"h{number}", address, folder, f"-retry-join={SERVER}"))
                ending.enter_context(killed_on_exit(hosts[-1]))
                if number % STARTED_AT_ONCE:
                    await wait_for_response(session, f"http://{address}:8500/v1/catalog/nodes")
            for number in range(options.hosts):
                at = f"http://127.0.86.{10 + number}:8500"
                await wait_for_response(session, f"{at}/v1/catalog/nodes")
                urls = (f"{at}/v1/health/service/s{one}" for one in range(options.watched))
                tasks += [asyncio.create_task(watch(session, url, statuses)) for url in urls]
            await asyncio.sleep(10.0)
            statuses.clear()
            before = sum(process.cpu_times()[:2])
            await asyncio.sleep(options.seconds)
            used_s = sum(process.cpu_times()[:2]) - before
            connections = [one for one in process.net_connections("tcp") if one.raddr]
            memory = process.memory_info().rss / 2**20
            assert not changing.done(), "the task that changes services has stopped"
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    print(
        f"{kind:8} {len(connections)} connections, {used_s / options.seconds:.1%} of a core, "
        f"{memory:.0f} MB, "
        f"{statuses['200'] / options.seconds:.0f} responses per second"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=20)
    parser.add_argument("--watched", type=int, default=20)
    parser.add_argument("--kinds", nargs="+", default=["clients", "guests"])
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--https", action="store_true")
    options = parser.parse_args()
    for kind in options.kinds:
        with tempfile.TemporaryDirectory() as name:
            flags = ["-server", "-bootstrap-expect=1", CONNECTION_LIMIT]
            if options.https:
                flags.append(certificates(Path(name)))
            server = consul("server", SERVER, Path(name), *flags)
            with killed_on_exit(server):
                asyncio.run(measure(kind, options, Path(name), server))


if __name__ == "__main__":
    main()
