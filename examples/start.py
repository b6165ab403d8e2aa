"""Start the agents of an example and print commands to try. Press Ctrl-C to stop them.

    python examples/start.py local-cluster

Each JSON file in the example's directory configures one agent. Every agent uses the default ports
on its own loopback address and a temporary data directory. For each service with a `check`,
`demo_service.py` runs at the agent's address. `try.txt` is printed once every agent lists all
datacenters, and all instances in its own datacenter are passing.

On a system that has only 127.0.0.1, such as macOS, each agent gets its own ports there instead.
"""

import argparse
import contextlib
import json
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import psutil

HERE = Path(__file__).parent
PROGRAM = [sys.executable, "-m", "svcmesh_cli"]
START_S = 60.0
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
LOOPBACK = "127.0.0.1"
DEFAULT_PORTS = {"server": 8300, "serf_lan": 8301, "serf_wan": 8302, "http": 8500, "dns": 8600}
PORT_STEP = 10
"""The distance between the ports of two agents that share an address."""
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))

Config = dict[str, Any]


class SharedAddress:
    """Moves an example to 127.0.0.1. The first agent keeps its ports, and the others move up."""

    def __init__(self, configs: Mapping[str, Config]) -> None:
        addresses = [config["bind_addr"] for config in configs.values()]
        self._offsets = {address: PORT_STEP * number for number, address in enumerate(addresses)}

    def move_config(self, config: Config) -> Config:
        offset = self._offsets[config["bind_addr"]]
        moved: Config = json.loads(self._move_addresses(json.dumps(config)))
        moved["bind_addr"] = moved["client_addr"] = LOOPBACK
        moved["ports"] = {name: port + offset for name, port in ports(config).items()}
        for service in moved["services"]:
            service["port"] += offset
        for key, port in ("retry_join", "serf_lan"), ("retry_join_wan", "serf_wan"):
            targets = config.get(key, ())
            moved[key] = [self._move_addresses(f"{one}:{DEFAULT_PORTS[port]}") for one in targets]
        return moved

    def move_commands(self, text: str) -> str:
        # All instances have the same address, so only SRV records tell them apart.
        text = self._move_addresses(
            re.sub(r"consul \+short( {4}(?= ))?", "consul SRV +short", text)
        )
        return f"This system has only {LOOPBACK}, so each agent uses its own ports.\n{text}"

    def _move_addresses(self, text: str) -> str:
        """Replace each `ADDRESS:PORT`, and dig's `ADDRESS -p PORT`."""

        def move(found: re.Match[str]) -> str:
            address, separator, port = found.groups()
            return f"{LOOPBACK}{separator}{int(port) + self._offsets[address]}"

        return re.sub(r"(127\.\d+\.\d+\.\d+)(:| -p )(\d+)", move, text)


def has_address(address: str) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.bind((address, 0))
        return True
    return False


def ports(config: Config) -> dict[str, int]:
    return {**DEFAULT_PORTS, **config.get("ports", {})}


def http_address(config: Config) -> tuple[str, int]:
    return config["client_addr"], ports(config)["http"]


def datacenter(config: Config) -> str:
    found: str = config.get("datacenter", "dc1")
    return found


def get(config: Config, path: str) -> Any:  # noqa: ANN401  # JSON
    host, port = http_address(config)
    with OPENER.open(f"http://{host}:{port}{path}", timeout=1) as response:
        return json.load(response)


def is_up(config: Config, configs: Mapping[str, Config]) -> bool:
    """Return True if the agent lists all datacenters, and all local instances as passing."""
    instance_counts = Counter(
        service["name"]
        for other in configs.values()
        if datacenter(other) == datacenter(config)
        for service in other["services"]
    )
    with contextlib.suppress(urllib.error.URLError, OSError):
        known = set(get(config, "/v1/catalog/datacenters"))
        return known == {datacenter(other) for other in configs.values()} and all(
            len(get(config, f"/v1/health/service/{name}?passing&uncounted")) == count
            for name, count in instance_counts.items()
        )
    return False


def command_lines(configs: Mapping[str, Config], data: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield the name and command line of each demo service and agent."""
    for name, config in configs.items():
        for service in config["services"]:
            if "check" in service:
                arguments = [service["id"], config["bind_addr"], str(service["port"])]
                yield service["id"], [sys.executable, str(HERE / "demo_service.py"), *arguments]
        flags = ["-config-file", str(data / f"{name}.json"), "-data-dir", str(data / name)]
        yield name, [*PROGRAM, "agent", *flags]


def wait_until_up(
    configs: Mapping[str, Config], processes: Mapping[str, subprocess.Popen[bytes]], logs: Path
) -> None:
    """Wait until all agents are ready. Exit if a process stops or `START_S` elapses."""
    deadline = time.monotonic() + START_S
    waiting = set(configs)
    while waiting:
        for name, process in processes.items():
            if process.poll() is not None:
                log = (logs / f"{name}.log").read_text()
                sys.exit(f"{log}\n{name} has stopped; is another program using its address?")
        if time.monotonic() > deadline:
            sys.exit(f"not ready after {START_S:.0f} s: {', '.join(sorted(waiting))}; see {logs}")
        waiting = {name for name in waiting if not is_up(configs[name], configs)}
        time.sleep(0.05)


def is_listening(address: tuple[str, int]) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex(address) == 0


def join_host_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def require_free_ports(configs: Mapping[str, Config]) -> None:
    """Exit if a port is in use. Otherwise, an old process could be mistaken for a new one."""
    needed = {http_address(config) for config in configs.values()} | {
        (config["bind_addr"], service["port"])
        for config in configs.values()
        for service in config["services"]
        if "check" in service
    }
    taken: Mapping[Any, int | None]
    try:
        sockets = psutil.net_connections("tcp")
    except psutil.AccessDenied:  # On macOS, only root can list them.
        taken = dict.fromkeys(filter(is_listening, needed))
    else:
        for host, port in sorted(needed):
            needed |= {("0.0.0.0", port), (f"::ffff:{host}", port)}
            # Only a connection shows whether an IPv6 wildcard listener also accepts IPv4.
            if is_listening((host, port)):
                needed.add(("::", port))
        taken = {s.laddr: s.pid for s in sockets if s.status == "LISTEN" and s.laddr in needed}
    lines = [
        f"{join_host_port(host, port)} is in use by "
        + (f"process {pid}" if pid else "another process")
        for (host, port), pid in sorted(taken.items())
    ]
    if pids := " ".join(map(str, sorted(filter(None, taken.values())))):
        lines.append(f"If they are left over from an earlier run, stop them with: kill {pids}")
    if lines:
        sys.exit("\n".join(lines))


def ignore_stop_signals() -> None:
    """Keep further signals from interrupting the cleanup."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)


def stop(*_: object) -> None:
    ignore_stop_signals()
    raise KeyboardInterrupt


def run(directory: Path, data: Path) -> None:
    """Start the agents and services, print the commands to try, and wait for Ctrl-C."""
    executable = Path(sys.executable).with_name("svcmesh")
    configs = {path.stem: json.loads(path.read_text()) for path in sorted(directory.glob("*.json"))}
    text = (directory / "try.txt").read_text()
    if not all(has_address(config["bind_addr"]) for config in configs.values()):
        shared = SharedAddress(configs)
        configs = {name: shared.move_config(config) for name, config in configs.items()}
        text = shared.move_commands(text)
    require_free_ports(configs)
    for name, config in configs.items():
        (data / f"{name}.json").write_text(json.dumps(config, indent=2))
    processes: dict[str, subprocess.Popen[bytes]] = {}
    try:
        for name, command_line in command_lines(configs, data):
            with (data / f"{name}.log").open("wb") as log:
                processes[name] = subprocess.Popen(
                    command_line,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    # Only this script receives Ctrl-C. It then stops the processes itself.
                    start_new_session=True,
                )
        wait_until_up(configs, processes, data)
        command = shlex.join([str(executable)] if executable.exists() else PROGRAM)
        pids = {name: process.pid for name, process in processes.items()}
        print("\n" + text.format(svcmesh=command, pid=pids))
        print(f"Logs and data: {data}\nPress Ctrl-C to stop everything.", flush=True)
        while True:
            time.sleep(1)  # signal.pause() would miss a signal that arrives just before it.
    except KeyboardInterrupt:
        with contextlib.suppress(OSError):  # The terminal may have been closed.
            print("stopping", flush=True)
    finally:
        ignore_stop_signals()
        for process in processes.values():
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
        for process in processes.values():
            try:
                process.wait(timeout=15)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    names = ", ".join(sorted(path.parent.name for path in HERE.glob("*/try.txt")))
    parser.add_argument("example", help=f"one of {names}")
    directory = HERE / parser.parse_args().example
    if not (directory / "try.txt").is_file():
        parser.error(f"cannot start {directory.name}: choose one of {names}")
    with tempfile.TemporaryDirectory(prefix="svcmesh-", ignore_cleanup_errors=True) as data:
        run(directory, Path(data))


if __name__ == "__main__":
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, stop)
    main()
