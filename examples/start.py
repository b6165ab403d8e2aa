"""Start the agents of an example and print commands to try. Press Ctrl-C to stop them.

    python examples/start.py local-cluster

Each JSON file in the example's directory configures one agent. Every agent uses the default ports
on its own loopback address and a temporary data directory. `try.txt` is printed once every agent
lists all datacenters and all services of its own datacenter.
"""

import argparse
import contextlib
import json
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
START_S = 60.0

Config = dict[str, Any]


def datacenter(config: Config) -> str:
    found: str = config.get("datacenter", "dc1")
    return found


def get(config: Config, path: str) -> Any:  # noqa: ANN401  # JSON
    url = f"http://{config['client_addr']}:8500{path}"
    with urllib.request.urlopen(url, timeout=1) as response:
        return json.load(response)


def is_up(config: Config, configs: Mapping[str, Config]) -> bool:
    """Return True if the agent lists all datacenters and all services of its own datacenter."""
    local_datacenter = datacenter(config)
    services = {
        service["name"]
        for other in configs.values()
        if datacenter(other) == local_datacenter
        for service in other["services"]
    }
    with contextlib.suppress(urllib.error.URLError, OSError):
        known = set(get(config, "/v1/catalog/datacenters"))
        return known == {datacenter(other) for other in configs.values()} and services <= set(
            get(config, "/v1/catalog/services")
        )
    return False


def wait_until_up(
    configs: Mapping[str, Config], agents: Mapping[str, subprocess.Popen[bytes]], logs: Path
) -> None:
    """Wait until all agents are ready. Exit with an error if one stops or `START_S` elapses."""
    deadline = time.monotonic() + START_S
    waiting = set(configs)
    while waiting:
        for name, process in agents.items():
            if process.poll() is not None:
                log = (logs / f"{name}.log").read_text()
                sys.exit(f"{log}\n{name} has stopped; is another agent using its address?")
        if time.monotonic() > deadline:
            sys.exit(f"not ready after {START_S:.0f} s: {', '.join(sorted(waiting))}; see {logs}")
        waiting = {name for name in waiting if not is_up(configs[name], configs)}
        time.sleep(0.05)


def run(directory: Path, data: Path) -> None:
    """Start the agents, print the commands to try, and wait for Ctrl-C."""
    program = [sys.executable, "-m", "svcmesh_cli"]
    executable = Path(sys.executable).with_name("svcmesh")
    files = {path.stem: path for path in sorted(directory.glob("*.json"))}
    configs = {name: json.loads(path.read_text()) for name, path in files.items()}
    for config in configs.values():
        # Otherwise the new agent would fail to bind, and the running one would be mistaken for it.
        with contextlib.suppress(OSError):
            get(config, "/v1/status/leader")
            sys.exit(f"an agent is already running at {config['client_addr']}")
    agents: dict[str, subprocess.Popen[bytes]] = {}
    try:
        for name, path in files.items():
            flags = ["-config-file", str(path), "-data-dir", str(data / name)]
            with (data / f"{name}.log").open("wb") as log:
                agents[name] = subprocess.Popen(
                    [*program, "agent", *flags],
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    # Only this script receives Ctrl-C. It then stops the agents itself.
                    start_new_session=True,
                )
        wait_until_up(configs, agents, data)
        text = (directory / "try.txt").read_text()
        command = str(executable) if executable.exists() else " ".join(program)
        pids = {name: process.pid for name, process in agents.items()}
        print("\n" + text.format(svcmesh=command, pid=pids))
        print(f"Logs and data: {data}\nPress Ctrl-C to stop all agents.", flush=True)
        while True:
            signal.pause()
    except KeyboardInterrupt:
        print("stopping")
    finally:
        for process in agents.values():
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
        for process in agents.values():
            try:
                process.wait(timeout=15)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("example", help="directory name of the example, such as local-cluster")
    directory = HERE / parser.parse_args().example
    with tempfile.TemporaryDirectory(prefix="svcmesh-", ignore_cleanup_errors=True) as data:
        run(directory, Path(data))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
