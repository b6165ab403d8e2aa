"""Show that discovery survives the loss of its server and a network partition: `make partition`.

Five agents run on five simulated hosts. Each host is a network namespace, plugged into a bridge.
To split the network, two hosts move to a second bridge. The script exits with an error unless
every agent gives the answers that a step describes.

Everything runs in private network, mount and process namespaces. The kernel removes them, with
all processes and files, however the script ends.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path

SVCMESH = (sys.executable, "-m", "svcmesh_cli")
SERVER = "s1"
SIDES = {"left": ("a1", "a2"), "right": ("b1", "b2")}
CLIENTS = (*SIDES["left"], *SIDES["right"])
ADDRESSES = {
    "s1": "10.0.0.1",
    "a1": "10.0.1.1",
    "a2": "10.0.1.2",
    "b1": "10.0.2.1",
    "b2": "10.0.2.2",
}
SCRATCH = Path("/dev/shm")
"""The demo mounts its own empty file system here, which other processes do not see."""
STEP_S_MAX = 90
INSIDE_FLAG = "--inside-namespaces"

Instances = Mapping[str, tuple[str, ...]]
"""The hosts that DNS should return for each service. No hosts means NXDOMAIN."""


def run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"`{' '.join(command)}` failed: {' '.join(done.stderr.split())}")


def on(host: str) -> tuple[str, ...]:
    """Return the prefix that runs a command on `host`."""
    return "nsenter", f"--net={SCRATCH / host}.net"


def output_of(host: str, *command: str) -> str:
    return subprocess.run([*on(host), *command], capture_output=True, text=True).stdout


def create_network() -> None:
    for side in SIDES:
        run("ip", "link", "add", side, "up", "type", "bridge")
    for host, address in ADDRESSES.items():
        namespace = SCRATCH / f"{host}.net"
        namespace.touch()
        run("unshare", f"--net={namespace}", "ip", "link", "set", "lo", "up")
        run("ip", "link", "add", host, "type", "veth", "peer", "eth0", "netns", str(namespace))
        run(*on(host), "ip", "address", "add", f"{address}/16", "dev", "eth0")
        run(*on(host), "ip", "link", "set", "eth0", "up")
    plug_in(*ADDRESSES, bridge="left")


def plug_in(*hosts: str, bridge: str) -> None:
    for host in hosts:
        run("ip", "link", "set", host, "up", "master", bridge)


def start_agent(host: str, *flags: str) -> subprocess.Popen[bytes]:
    identity = f"-node={host}", f"-bind={ADDRESSES[host]}", f"-data-dir={SCRATCH / host}"
    with (SCRATCH / f"{host}.log").open("wb") as log:
        command = [*on(host), *SVCMESH, "agent", *identity, *flags]
        return subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)


def dig(host: str, service: str) -> str:
    """Return the sorted addresses that the agent on `host` returns, or else the response code."""
    text = output_of(host, "dig", "-r", "@127.0.0.1", "-p", "8600", f"{service}.service.consul")
    addresses = re.findall(r"\sIN\s+A\s+([\d.]+)$", text, re.MULTILINE)
    status = re.search(r"status: (\w+)", text)
    return " ".join(sorted(addresses)) or (status[1] if status else "no response")


def wait_until(is_done: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + STEP_S_MAX
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


def expect(sentence: str, *, left: Instances, right: Instances, end: str = "\n") -> None:
    """Wait until both agents of each side give the expected answers, and print those."""
    print(f"\n{sentence}")
    started_at = time.monotonic()
    by_side = {"left": left, "right": right}
    expected = {
        (host, service): " ".join(ADDRESSES[one] for one in hosts) or "NXDOMAIN"
        for side, instances in by_side.items()
        for host in SIDES[side]
        for service, hosts in instances.items()
    }
    answers: dict[tuple[str, str], str] = {}

    def has_expected_answers() -> bool:
        answers.update({query: dig(*query) for query in expected})
        return answers == expected

    if not wait_until(has_expected_answers):
        host, service = query = next(one for one in expected if answers[one] != expected[one])
        print((SCRATCH / f"{host}.log").read_text(), file=sys.stderr)
        sys.exit(f"{host} answers {answers[query]} for {service}, instead of {expected[query]}.")
    for side, instances in by_side.items():
        for service in instances:
            name, answer = f"{service}.service.consul", answers[SIDES[side][0], service]
            print(f"   {side:6} dig {name:22} {answer}")
    print(f"   after {time.monotonic() - started_at:.1f} s", end=end)


def wait_for_failures() -> None:
    """Wait until each side has declared the other failed. DNS omits suspected hosts earlier."""

    def has_failed_other_side(hosts: tuple[str, ...]) -> bool:
        failed = output_of(hosts[0], *SVCMESH, "members", "-status=failed").split()
        return all(host in failed for host in CLIENTS if host not in hosts)

    print("and each declares the other failed after a further ", end="")
    started_at = time.monotonic()
    if not wait_until(lambda: all(map(has_failed_other_side, SIDES.values()))):
        sys.exit("The sides have not declared each other failed.")
    print(f"{time.monotonic() - started_at:.1f} s")


def expect_equal_catalogs(sentence: str) -> None:
    """Wait until `svcmesh consistency` shows the same fingerprint on every client."""
    print(f"\n{sentence}")
    fingerprints: dict[str, str | None] = {}

    def are_equal() -> bool:
        for host in CLIENTS:
            found = re.search(r"fingerprint (\w+)", output_of(host, *SVCMESH, "consistency"))
            fingerprints[host] = found[1] if found else None
        return all(fingerprints.values()) and len(set(fingerprints.values())) == 1

    if not wait_until(are_equal):
        sys.exit(f"The catalogs have different fingerprints: {fingerprints}")
    for host, fingerprint in fingerprints.items():
        print(f"   {host}     {fingerprint}")


def demonstrate() -> None:
    run("mount", "--no-mtab", "-t", "tmpfs", "none", str(SCRATCH))
    create_network()

    server = start_agent(SERVER, "-server", "-bootstrap-expect=1")
    web = '-hcl=service { name = "web" port = 80 }'
    for host in CLIENTS:
        start_agent(host, web, f"-retry-join={ADDRESSES[SERVER]}", "-retry-interval=1s")
    both = {"consul": (SERVER,), "web": CLIENTS}
    expect(
        "1. One server starts, and two web hosts on each side. DNS lists servers as consul.",
        left=both,
        right=both,
    )

    server.kill()
    both = {"consul": (), "web": CLIENTS}
    expect("2. The only server is killed, and web still resolves.", left=both, right=both)

    plug_in(*SIDES["right"], bridge="right")
    expect(
        "3. The network splits, and each side keeps only the hosts that it can reach.",
        left={"web": SIDES["left"]},
        right={"web": SIDES["right"]},
        end=", ",
    )
    wait_for_failures()

    run(*on("a2"), *SVCMESH, "services", "register", "-name=api", "-port=9000")
    run(*on("b2"), *SVCMESH, "services", "register", "-name=db", "-port=5432")
    expect(
        "4. The left side registers api, and the right side registers db.",
        left={"api": ("a2",), "db": ()},
        right={"api": (), "db": ("b2",)},
    )

    plug_in(*SIDES["right"], bridge="left")
    both = {"api": ("a2",), "db": ("b2",), "web": CLIENTS}
    expect("5. The network heals, and the sides merge without a server.", left=both, right=both)

    expect_equal_catalogs("6. The catalogs agree: all four have the same fingerprint.")


def run_in_namespaces() -> int:
    """Run this script again in new namespaces, and return its exit status."""
    if sys.platform != "linux":
        sys.exit("This demo needs network namespaces, which only Linux has.")
    path = f"{os.environ['PATH']}:/usr/sbin:/sbin"
    for program in "dig", "ip", "mount", "nsenter", "setpriv", "unshare":
        if not shutil.which(program, path=path):
            sys.exit(f"This demo needs the program {program}, which is not installed.")
    # Inherit no settings that are meant for another cluster, such as CONSUL_HTTP_ADDR.
    environment = {"PATH": path}
    is_root = os.geteuid() == 0
    unshare = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc"]
    unshare += ["--kill-child"] if is_root else ["--kill-child", "--map-root-user"]
    probe = subprocess.run([*unshare, "true"], env=environment, capture_output=True, text=True)
    if probe.returncode:
        sys.exit(
            f"This demo cannot create its namespaces ({probe.stderr.strip()}). Run it outside a "
            "container, and as root if user namespaces are disabled: `sudo make partition`. "
            "Step 8 of docs/start/tutorial.md kills a server without any namespace."
        )
    return subprocess.call([*unshare, sys.executable, "-u", __file__, INSIDE_FLAG], env=environment)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        is_inside = sys.argv[1:] == [INSIDE_FLAG] and os.getpid() == 1
        sys.exit(demonstrate() if is_inside else run_in_namespaces())
    sys.exit(130)
