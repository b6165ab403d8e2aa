"""Restarts of the Debian package of HEAD under systemd, which keeps the agent's sockets.

The package is shared with `test_package_upgrade.py` through pytest's cache directory.
"""

import contextlib
import json
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from svcmesh.lib.kept_sockets import FAILED_STARTS_MAX
from tests.interop.application import Report
from tests.interop.machines import SYSTEMD, boot_machine
from tests.interop.package_hosts import ADDRESSES, AS_ADMIN
from tests.interop.packaged_cluster import Host, connect
from tests.interop.processes import require_program, wait_until
from tests.interop.releases import ROOT, debian_package
from tests.support.networks import temporary_network

pytestmark = pytest.mark.slow

WEB = """
service {
  name = "web"
  port = 80
  check { tcp = "127.0.0.1:80", interval = "1s", timeout = "30s" }
}
"""


def rebuilt(package: Path, folder: Path) -> Path:
    """Return a package in `folder` with the same files and a higher version."""
    tree = folder / "tree"
    subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
    control = tree / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", r"\g<0>+b1", control.read_text()))
    subprocess.run(["dpkg-deb", "-Znone", "--build", tree, folder / "rebuilt.deb"], check=True)
    return folder / "rebuilt.deb"


def passing_count(host: Host) -> int:
    url = "http://127.0.0.1:8500/v1/health/service/web?passing"
    return len(json.loads(host.machine.run("curl", "--fail", url).stdout or "[]"))


def set_up_cluster(hosts: list[Host], package: Path) -> None:
    """Run `init` on three servers and a client, each with an instance of `web`."""
    first, *servers, client = hosts

    def install(host: Host) -> None:
        host.machine.shell(f"""
            hostname {host.name}
            rm -f /usr/sbin/policy-rc.d
            systemctl start dbus
            dpkg --no-triggers --install {package}
            echo '{WEB}' >/etc/svcmesh.d/web.hcl
            systemd-run --unit=web python3 -m http.server --directory /srv 80
        """)

    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(install, hosts))
        output = first.machine.shell("svcmesh init")
        add_server, add_client = re.findall("SVCMESH_JOIN_TOKEN=.*", output)
        commands = {client: add_client} | dict.fromkeys(servers, add_server)
        list(pool.map(lambda host: host.machine.shell(commands[host]), commands))
    for host in hosts:
        wait_until(lambda host=host: passing_count(host) == len(hosts), what=host.journal)


def wait_until_servers_are_healthy(first: Host) -> None:
    def state() -> str:
        command = "svcmesh", "operator", "autopilot", "state"
        return first.machine.run("env", AS_ADMIN, *command).stdout

    wait_until(lambda: re.search(r"Failure Tolerance: +1", state()), what=state, every_s=0.5)


@contextlib.contextmanager
def application_on(host: Host, reports: dict[str, Report]) -> Iterator[None]:
    """Run `application.py` in the host's network, and add its report to `reports` on exit."""
    command = ["nsenter", f"--target={host.machine.init_pid}", "--net", sys.executable]
    command += ["-m", "tests.interop.application", "web", *ADDRESSES.values()]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, text=True) as application:
        assert application.stdout.readline() == "ready\n"
        try:
            yield
        finally:
            reports[host.name] = Report(**json.loads(application.communicate()[0]))


@pytest.mark.alone
def test_rolling_restart_and_upgrade_fail_no_lookup_on_any_host(
    tmp_path: Path, cache: pytest.Cache
) -> None:
    require_program(str(SYSTEMD))
    require_program("curl")
    packages, rebuilds = cache.mkdir("debian-packages"), tmp_path / "rebuilds"
    rebuilds.mkdir()
    package = debian_package("HEAD", packages)
    upgrade = rebuilt(package, rebuilds)
    reports = dict[str, Report]()
    with contextlib.ExitStack() as stack:
        hosts = []
        for name, address in ADDRESSES.items():
            (tmp_path / name / "files").mkdir(parents=True)
            machine = boot_machine(tmp_path / name, shared=[packages, rebuilds])
            hosts.append(Host(name, address, stack.enter_context(machine)))
        stack.enter_context(temporary_network())
        connect(hosts)
        set_up_cluster(hosts, package)
        wait_until_servers_are_healthy(hosts[0])

        with contextlib.ExitStack() as applications:
            for host in hosts:
                applications.enter_context(application_on(host, reports))
            for host in hosts:
                host.machine.shell("systemctl restart svcmesh")
                wait_until_servers_are_healthy(hosts[0])
            for host in hosts:
                host.install(upgrade)
                wait_until_servers_are_healthy(hosts[0])

        journals = {host.name: host.journal() for host in hosts}
    for name, journal in journals.items():
        (tmp_path / f"{name}.log").write_text(journal)
        report = reports[name]
        print(name, report.sent, report.longest_wait_s, len(report.failures))  # noqa: T201 -- what `pytest -s` shows
    for name, journal in journals.items():
        assert journal.count("svcmesh agent running!") == 3, f"see the logs in {tmp_path}"
        assert "Traceback" not in journal, f"see the logs in {tmp_path}"
        assert reports[name].sent["dns"] > 500
        reasons = Counter((protocol, reason) for protocol, _, reason in reports[name].failures)
        assert not reasons, f"{name}: {reasons}; see the logs in {tmp_path}"


@pytest.mark.long
def test_default_client_keeps_its_names_and_its_lock_until_it_is_stopped(
    tmp_path: Path, cache: pytest.Cache
) -> None:
    require_program(str(SYSTEMD))
    require_program("curl")
    packages, rebuilds = cache.mkdir("debian-packages"), tmp_path / "rebuilds"
    rebuilds.mkdir()
    package = debian_package("HEAD", packages)
    upgrade = rebuilt(package, rebuilds)
    settings = {"s1": "server = true bootstrap = true", "c1": f'retry_join = ["{ADDRESSES["s1"]}"]'}
    with contextlib.ExitStack() as stack:
        hosts = []
        for name in settings:
            (tmp_path / name / "files").mkdir(parents=True)
            machine = boot_machine(tmp_path / name, shared=[packages, rebuilds])
            hosts.append(Host(name, ADDRESSES[name], stack.enter_context(machine)))
        stack.enter_context(temporary_network())
        connect(hosts)
        for host in hosts:
            host.machine.shell(f"""
                hostname {host.name}
                rm -f /usr/sbin/policy-rc.d
                systemctl start dbus
                mkdir -p /etc/svcmesh.d
                echo 'data_dir = "/var/lib/svcmesh" {settings[host.name]}' >/etc/svcmesh.d/a.hcl
                dpkg --no-triggers --install {package}
            """)
        server, client = hosts
        api = "curl --fail -sS http://127.0.0.1:8500/v1"
        client.machine.shell("svcmesh services register -name=web -port=80")
        wait_until(lambda: passing_count(server) == 1, what=client.journal)
        session = json.loads(client.machine.shell(f"{api}/session/create -X PUT"))["ID"]
        client.machine.shell(f"{api}/kv/lock?acquire={session} -X PUT")

        def state() -> tuple[int, str | None]:
            (lock,) = json.loads(server.machine.shell(f"{api}/kv/lock"))
            return passing_count(server), lock.get("Session")

        with ThreadPoolExecutor() as pool:
            for command in ("systemctl restart svcmesh", f"dpkg --no-triggers -i {upgrade}"):
                restart, seen = pool.submit(client.machine.shell, command), {state()}
                while not restart.done():
                    seen.add(state())
                restart.result()
                assert seen | {state()} == {(1, session)}, client.journal()
        assert client.journal().count("svcmesh agent running!") == 3

        client.machine.shell("systemctl stop svcmesh")
        wait_until(lambda: state() == (0, None), what=client.journal)
        assert "c1" in server.machine.shell("svcmesh members -status=left")


SETTINGS = """
node_name = "s1"
data_dir = "/var/lib/svcmesh"
bind_addr = "127.0.0.1"
server = true
bootstrap = true
addresses { http = "127.0.0.1 unix:///run/svcmesh/http.sock" }
service { name = "web", port = 80 }
"""
LOOKUPS = """
dig +short +tries=1 +time=60 -p 8600 @127.0.0.1 web.service.consul
dig +short +tries=1 +time=60 -p 8600 @127.0.0.1 web.service.consul +tcp
curl -sS http://127.0.0.1:8500/v1/catalog/datacenters
curl -sS --unix-socket /run/svcmesh/http.sock http://localhost/v1/catalog/datacenters
"""
ANSWERS = ["127.0.0.1", "127.0.0.1", '["dc1"]', '["dc1"]']


def test_sockets_stay_open_only_while_an_agent_is_about_to_serve_them(
    tmp_path: Path, cache: pytest.Cache
) -> None:
    for program in (str(SYSTEMD), "curl", "dig", "ss"):
        require_program(program)
    packages = cache.mkdir("debian-packages")
    package = debian_package("HEAD", packages)
    (tmp_path / "files").mkdir()
    with boot_machine(tmp_path, shared=[packages]) as machine, ThreadPoolExecutor() as pool:

        def configure(text: str) -> None:
            machine.shell(f"echo '{text}' >/etc/svcmesh.d/z.hcl")

        def sockets() -> dict[str, str]:
            """Return the inode of each DNS and HTTP socket, by protocol and address."""
            listing = machine.shell("ss -Hlnetu '( sport = 8500 or sport = 8600 )'")
            found = re.findall(r"^(\w+) .*? (\S+:8[56]00) .* ino:(\d+)", listing, re.MULTILINE)
            return {f"{protocol} {address}": inode for protocol, address, inode in found}

        def wait_until_closed() -> None:
            wait_until(lambda: not sockets(), what=Host("s1", "", machine).journal, within_s=60)

        machine.shell(f"""
            rm -f /usr/sbin/policy-rc.d
            systemctl start dbus
            mkdir -p /etc/svcmesh.d && echo '{SETTINGS}' >/etc/svcmesh.d/a.hcl
            dpkg --no-triggers --install {package}
        """)
        first = sockets()
        assert len(first) == 3

        # Successful starts do not add up to the limit for failed ones.
        for _ in range(FAILED_STARTS_MAX):
            machine.shell("kill -9 $(systemctl show svcmesh --value -p MainPID)")
            assert [
                *map(str.strip, pool.map(machine.shell, LOOKUPS.strip().split("\n")))
            ] == ANSWERS
            wait_until(lambda: machine.state("svcmesh") == "active", what="a running agent")
        assert sockets() == first

        configure('addresses { dns = "0.0.0.0" }')
        machine.shell("systemctl restart svcmesh")
        http = "tcp 127.0.0.1:8500"
        assert sockets().keys() == {http, "tcp 0.0.0.0:8600", "udp 0.0.0.0:8600"}
        assert sockets()[http] == first[http]

        machine.shell("systemctl stop svcmesh")
        wait_until_closed()

        machine.shell("systemctl start svcmesh")
        configure("not valid")
        assert machine.run("systemctl", "restart", "svcmesh").returncode
        wait_until_closed()

        configure("")
        machine.shell("systemctl start svcmesh")
        # The host lacks this address, so each start fails, and systemd keeps trying.
        configure('bind_addr = "192.0.2.99"')
        assert machine.run("systemctl", "restart", "svcmesh").returncode
        assert len(sockets()) == 3
        wait_until_closed()
        errors = machine.shell("journalctl --unit=svcmesh").count(
            "==> Error starting agent: cannot"
        )
        assert errors >= FAILED_STARTS_MAX
        configure("")
        wait_until(lambda: machine.state("svcmesh") == "active", what="a running agent")
