"""Measure intention propagation, the cost of sidecars to their agent, and CA rotation.

python -m bench.mesh.sidecars intentions --agents 20
python -m bench.mesh.sidecars sidecars --envoy /path/to/envoy --count 50
python -m bench.mesh.sidecars roots --envoy /path/to/envoy --roots 10
"""

import argparse
import json
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory

from svcmesh_cli.commands.connect.envoy import bootstrap_of
from svcmesh_cli.commands.connect.envoy_process import envoy_arguments

from bench.lib.agents import Agent, Program, running, summarize_times, until, wait_for_each_other

UPSTREAMS = 3
FIRST_PORT = 30000
REQUESTS_PER_S = 500
"""The request rate in each datacenter, shared among `CALLERS` threads."""
CALLERS = 10
ROOT_S = 12.0
"""Seconds between CA rotations, long enough for all leaf certificates to be reissued."""
SECONDARY_CONFIG = 'primary_datacenter = "dc1"'
MESH = ("-grpc-port=8502", "-hcl", "connect { enabled = true }")


def intentions(options: argparse.Namespace) -> dict[str, object]:
    """Measure the time from writing an intention until every agent enforces it."""
    program = Program(servers=min(3, options.agents), extra_flags=MESH)
    with running(options.agents, program) as agents:
        wait_for_each_other(agents)
        uri = agents[0].http("/v1/agent/connect/ca/leaf/web")["ServiceURI"]
        question = {"Target": "db", "ClientCertURI": uri, "ClientCertSerial": "1"}

        def decides(agent: Agent, *, allows: bool) -> bool:
            with suppress(OSError):
                found = agent.http("/v1/agent/connect/authorize", "POST", question)
                return bool(found["Authorized"]) is allows
            return False

        until(lambda one: decides(one, allows=True), agents, time.monotonic(), 30)
        runs = []
        for number in range(options.changes):
            allows = number % 2 == 1
            entry = {"Action": "allow" if allows else "deny"}
            began = time.monotonic()
            agents[0].http("/v1/connect/intentions/exact?source=web&destination=db", "PUT", entry)
            runs.append(until(lambda one, a=allows: decides(one, allows=a), agents, began, 30))
    return {"in_force": summarize_times(runs)}


def cpu_s(agent: Agent) -> float:
    """Return the CPU time that the agent has used, in seconds, with microsecond precision."""
    tasks = Path(f"/proc/{agent.process.pid}/task").glob("*/schedstat")
    return sum(int(one.read_text().split()[0]) for one in tasks) / 1e9


@contextmanager
def sidecars_of(agent: Agent, envoy: str) -> Iterator[int]:
    """Run an Envoy for each sidecar registered on `agent`, and yield their number."""
    found = [one for one in agent.http("/v1/agent/services").values() if one.get("Kind")]
    children: list[subprocess.Popen[bytes]] = []
    with TemporaryDirectory(prefix="mesh-") as folder:
        files = []
        for number, one in enumerate(found):
            file = Path(folder, f"{number}.json")
            admin = f"{agent.address}:{19000 + number}"
            config = bootstrap_of(
                one, agent=f"{agent.address}:8502", admin=admin, token="", listeners=()
            )
            file.write_text(json.dumps(config))
            files.append(file)
        try:
            for file in files:
                command = [envoy, "-c", str(file), *envoy_arguments(["--concurrency", "1"])]
                children.append(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            yield len(found)
        finally:
            for child in children:
                child.kill()
                child.wait()


def register(agent: Agent, name: str, port: int, upstreams: dict[str, int]) -> None:
    listed = [
        {"DestinationName": to, "LocalBindPort": at, "LocalBindAddress": agent.address}
        for to, at in upstreams.items()
    ]
    proxy = {"Upstreams": listed, "LocalServiceAddress": agent.address}
    sidecar = {"Address": agent.address, "Proxy": proxy}
    agent.register(name, Port=port, Connect={"SidecarService": sidecar})


def is_listening(agent: Agent, port: int) -> bool:
    with suppress(OSError):
        connection = HTTPConnection(agent.address, port, timeout=1)
        connection.connect()
        connection.close()
        return True
    return False


def sidecars(options: argparse.Namespace) -> dict[str, object]:
    """Measure an agent's CPU time to configure all sidecars, and to update one of them."""
    count = options.count
    with running(2, Program(extra_flags=MESH)) as (server, agent):
        wait_for_each_other([server, agent])
        until(has_certificate, [agent], time.monotonic(), 30, 0.5)
        for number in range(count):
            ports = {
                f"s{(number + step) % count}": FIRST_PORT + number * UPSTREAMS + step - 1
                for step in range(1, UPSTREAMS + 1)
            }
            register(agent, f"s{number}", 80, ports)
        time.sleep(5)
        before, began = cpu_s(agent), time.monotonic()
        with sidecars_of(agent, options.envoy):
            waiting = [FIRST_PORT + number for number in range(count * UPSTREAMS)]
            while waiting and time.monotonic() - began < 120:
                waiting = [port for port in waiting if not is_listening(agent, port)]
                time.sleep(0.2)
            served_s, took_s = cpu_s(agent) - before, time.monotonic() - began
            time.sleep(15)
            idle = cpu_s(agent)
            time.sleep(10)
            idle_s = (cpu_s(agent) - idle) / 10
            before, began = cpu_s(agent), time.monotonic()
            for number in range(options.changes):
                entry = {"Action": "deny" if number % 2 == 0 else "allow"}
                path = "/v1/connect/intentions/exact?source=s1&destination=s0"
                server.http(path, "PUT", entry)
                time.sleep(0.5)
            spent = cpu_s(agent) - before - idle_s * (time.monotonic() - began)
    return {
        "not_told": len(waiting),
        "told_after_s": round(took_s, 1),
        "processor_s": round(served_s, 2),
        "change_ms": round(1000 * spent / options.changes, 1),
    }


class Answer(BaseHTTPRequestHandler):
    """The service behind the sidecar."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def two_datacenters() -> Iterator[list[Agent]]:
    """Run two datacenters with one server each. dc1 is the primary datacenter."""
    second = (*MESH, "-datacenter=dc2", "-retry-join-wan=127.0.0.2", "-hcl", SECONDARY_CONFIG)
    with running(1, Program(extra_flags=MESH)) as (one,):
        until(lambda it: bool(it.http("/v1/status/leader")), [one], time.monotonic(), 30)
        with running(1, Program(extra_flags=second, first=1)) as (other,):
            agents = [one, other]
            until(lambda it: bool(it.http("/v1/status/leader")), agents, time.monotonic(), 30)
            until(has_certificate, agents, time.monotonic(), 60, 0.5)
            yield agents


def has_certificate(agent: Agent) -> bool:
    with suppress(OSError):
        return bool(agent.http("/v1/agent/connect/ca/leaf/db"))
    return False


def roots(options: argparse.Namespace) -> dict[str, object]:
    """Count failed requests in two datacenters during repeated CA rotations."""
    counts: Counter[str] = Counter()
    with two_datacenters() as agents, ExitStack() as started:
        protocol = {"Kind": "service-defaults", "Name": "db", "Protocol": "http"}
        agents[0].http("/v1/config", "PUT", protocol)
        for agent in agents:
            server = ThreadingHTTPServer((agent.address, 8080), Answer)
            threading.Thread(target=server.serve_forever, daemon=True).start()
            started.callback(server.shutdown)
            register(agent, "db", 8080, {})
            register(agent, "web", 81, {"db": FIRST_PORT})
            started.enter_context(sidecars_of(agent, options.envoy))
        until(lambda one: is_listening(one, FIRST_PORT), agents, time.monotonic(), 30)
        time.sleep(3)
        ends_at, serials = time.monotonic() + options.roots * ROOT_S, set()
        callers = [
            threading.Thread(target=call, args=(agent.address, ends_at, counts))
            for agent in agents
            for _ in range(CALLERS)
        ]
        for caller in callers:
            caller.start()
        for _ in range(options.roots):
            body = {"Config": {"PrivateKey": new_key()}}
            agents[0].http("/v1/connect/ca/configuration", "PUT", body)
            time.sleep(ROOT_S)
            for agent in agents:
                leaf = agent.http("/v1/agent/connect/ca/leaf/db")
                serials.add((agent.name, leaf["SerialNumber"]))
        for caller in callers:
            caller.join()
    return {"roots": options.roots, "certificates_of_db": len(serials), **counts}


def certificates(options: argparse.Namespace) -> dict[str, object]:
    """Measure the time and server CPU usage to reissue leaf certificates after a CA rotation."""
    program, hosts = Program(servers=3, extra_flags=MESH), options.agents
    with running(3 + hosts, program) as agents:
        wait_for_each_other(agents)
        servers, clients = agents[:3], agents[3:]
        serials: dict[tuple[Agent, str], str] = {}

        def request_certificates(agent: Agent) -> None:
            for number in range(options.certificates // hosts):
                path = f"/v1/agent/connect/ca/leaf/{agent.name}-{number}"
                serials[agent, path] = agent.http(path)["SerialNumber"]

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(request_certificates, clients))
        time.sleep(5)
        before, began = [cpu_s(one) for one in servers], time.monotonic()
        servers[0].http(
            "/v1/connect/ca/configuration", "PUT", {"Config": {"PrivateKey": new_key()}}
        )
        waiting = set(serials)
        while waiting and time.monotonic() - began < 600:
            time.sleep(5)
            # For each agent, stop checking at the first certificate that is not yet reissued.
            for agent in clients:
                while left := [key for key in waiting if key[0] is agent]:
                    key = left[0]
                    if agent.http(key[1])["SerialNumber"] == serials[key]:
                        break
                    waiting.discard(key)
        took_s = time.monotonic() - began
        spent = [cpu_s(one) - at for one, at in zip(servers, before, strict=True)]
    return {
        "certificates": len(serials),
        "without_the_new_root": len(waiting),
        "took_s": round(took_s),
        "most_of_a_core": round(max(spent) / took_s, 3),
    }


def new_key() -> str:
    from svcmesh.mesh.certificates import make_key

    return make_key()


def call(address: str, ends_at: float, counts: Counter[str]) -> None:
    connection = HTTPConnection(address, FIRST_PORT, timeout=5)
    next_at = time.monotonic()
    while next_at < ends_at:
        time.sleep(max(0.0, next_at - time.monotonic()))
        next_at += CALLERS / REQUESTS_PER_S
        try:
            connection.request("GET", "/")
            response = connection.getresponse()
            body = response.read().decode(errors="replace")
            counts["answered" if response.status == 200 else f"{response.status} {body[:200]}"] += 1
        except (OSError, HTTPException) as error:
            counts[repr(error)] += 1
            connection.close()


WHAT = {
    "intentions": intentions, "sidecars": sidecars, "roots": roots, "certificates": certificates,
}  # fmt: skip


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=[*WHAT])
    parser.add_argument("--agents", type=int, default=20)
    parser.add_argument("--changes", type=int, default=20)
    parser.add_argument("--count", type=int, default=50)
    parser.add_argument("--envoy", default="envoy")
    parser.add_argument("--roots", type=int, default=10)
    parser.add_argument("--certificates", type=int, default=10_000)
    options = parser.parse_args()
    print(json.dumps(WHAT[options.what](options), indent=2))


if __name__ == "__main__":
    main()
