"""Measure when HAProxy, a gRPC client and the picker send their last request to a silent host.

Only the host's agent is cut off. Its instance has another address and keeps responding, so the
callers learn of the failure from svcmesh alone. The agent returns before it is declared failed,
which makes each round a false suspicion too: HAProxy must not be reloaded, and a connection and a
gRPC stream to each instance must survive. Needs root, nftables, haproxy and grpcio.

    python -m bench.membership.silent_callers
"""

import argparse
import json
import shlex
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from queue import SimpleQueue

import grpc

from bench.lib.agents import Agent, Program, running, wait_for_each_other
from bench.lib.namespace import enter_namespace, silenced
from bench.membership.silent_hosts import settle, summary
from svcmesh.client import Client

FRONTEND = "127.0.0.1", 8000
TEMPLATE = """\
global
  stats socket DIRECTORY/admin.sock level admin
defaults
  mode tcp
  timeout connect 1s
  timeout client 1h
  timeout server 1h
frontend in
  bind 127.0.0.1:8000
  default_backend web
backend web
  balance roundrobin
{% for one in routed("web") %}
  server {{ one.node }} {{ one.address }}:{{ one.port }} weight {{ one.weight }}
{% endfor %}
"""

Request = Callable[[], str]
"""Sends one request, and returns the name of the node whose instance responded."""


def serve(agent: Agent, stack: ExitStack) -> None:
    """Run and register a TCP and a gRPC instance, which respond with the node's name."""
    address, name = f"127.0.1.{agent.number}", agent.name.encode()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while self.request.recv(1):
                self.request.sendall(name)

    tcp = socketserver.ThreadingTCPServer((address, 80), Handler)
    tcp.daemon_threads = True
    threading.Thread(target=tcp.serve_forever, daemon=True).start()
    method = grpc.stream_stream_rpc_method_handler(lambda requests, _: (name for _ in requests))
    handler = grpc.method_handlers_generic_handler("bench", {"Name": method})
    server = grpc.server(ThreadPoolExecutor(16), [handler])
    server.add_insecure_port(f"{address}:81")
    server.start()
    stack.callback(server.stop, 0)
    agent.register("web", Address=address)
    agent.register("rpc", Address=address, Port=81)


def start_haproxy(command: str, agent: Agent, directory: Path, stack: ExitStack) -> Path:
    """Run HAProxy under `template -haproxy`. Return a file that exists after a reload."""
    source, config, reloaded = directory / "in", directory / "haproxy.cfg", directory / "reloaded"
    source.write_text(TEMPLATE.replace("DIRECTORY", str(directory)))
    template = [
        *shlex.split(command), "template", f"-http-addr={agent.address}:8500",
        f"-haproxy={directory}/admin.sock", f"-template={source}:{config}:touch {reloaded}",
    ]  # fmt: skip
    haproxy = ["haproxy", "-q", "-db", "-f", str(config)]
    for arguments, is_ready in (
        (template, reloaded.exists),
        (haproxy, (directory / "admin.sock").exists),
    ):
        process = stack.enter_context(subprocess.Popen(arguments))
        stack.callback(process.kill)
        while not is_ready():
            if process.poll() is not None:
                raise SystemExit(f"{arguments[0]} exited with {process.returncode}")
            time.sleep(0.2)
    reloaded.unlink()
    return reloaded


def open_channel(agent: Agent) -> grpc.Channel:
    server = {"server_uri": f"{agent.address}:8502", "channel_creds": [{"type": "insecure"}]}
    bootstrap = {"xds_servers": [server | {"server_features": ["xds_v3"]}], "node": {"id": "bench"}}
    option = "grpc.TEST_ONLY_DO_NOT_USE_IN_PROD.xds_bootstrap_config", json.dumps(bootstrap)
    return grpc.insecure_channel("xds:///rpc", [option])


def tcp_connection(address: tuple[str, int], stack: ExitStack) -> Request:
    connection = stack.enter_context(socket.create_connection(address, timeout=10))

    def request() -> str:
        connection.sendall(b"?")
        return connection.recv(64).decode()

    return request


def grpc_stream(channel: grpc.Channel, stack: ExitStack) -> Request:
    requests = SimpleQueue[bytes | None]()
    responses = channel.stream_stream("/bench/Name")(iter(requests.get, None), wait_for_ready=True)
    stack.callback(requests.put, None)

    def request() -> str:
        requests.put(b"?")
        return str(next(responses).decode())

    return request


def measure_round(
    dead: Agent, callers: dict[str, Callable[[ExitStack], Request]], silent_s: float
) -> dict[str, float]:
    """Return, by caller, the seconds until its last new request to the instance on `dead`."""
    last_s = dict.fromkeys(callers, 0.0)
    with ExitStack() as lasting:
        held = []
        for connect in callers.values():
            attempts = (connect(lasting) for _ in range(30))
            held.append(next(request for request in attempts if request() == dead.name))
        with silenced([dead.address]):
            began_at = time.monotonic()
            while (elapsed_s := time.monotonic() - began_at) < silent_s:
                for label, connect in callers.items():
                    with ExitStack() as brief:
                        if connect(brief)() == dead.name:
                            last_s[label] = elapsed_s
                time.sleep(0.01)
        if any(request() != dead.name for request in held):
            raise SystemExit(f"an open connection to {dead.name} was closed")
    return last_s


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=3.5, help="limits each sample")
    options = parser.parse_args()
    enter_namespace()
    program = Program(options.bin, extra_flags=("-grpc-port", "8502"))
    with running(5, program) as agents, ExitStack() as stack:
        wait_for_each_other(agents)
        viewer, *hosts = agents
        for agent in hosts:
            serve(agent, stack)
        settle(agents, len(hosts))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        reloaded = start_haproxy(options.bin, viewer, directory, stack)
        client = stack.enter_context(Client(f"{viewer.address}:8500"))
        picker = stack.enter_context(client.picker("web"))
        callers = {
            "HAProxy": partial(tcp_connection, FRONTEND),
            "gRPC": partial(grpc_stream, stack.enter_context(open_channel(viewer))),
            "picker": lambda use: tcp_connection(
                (use.enter_context(picker.use()).address, 80), use
            ),
        }
        samples = defaultdict[str, list[float]](list)
        for dead in islice(cycle(hosts), options.rounds):
            settle(agents, len(hosts))
            for label, last_s in measure_round(dead, callers, options.seconds).items():
                samples[label].append(last_s)
        for label, times in samples.items():
            print(f"{label}: last new request after {summary(times)}")
        if reloaded.exists():
            raise SystemExit("HAProxy had to be reloaded")
        print("No connection was closed, and HAProxy was not reloaded.")


if __name__ == "__main__":
    main()
