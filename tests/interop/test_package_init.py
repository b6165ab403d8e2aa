"""`svcmesh init` on hosts with systemd and the Debian package of HEAD.

The package is shared with `test_package_upgrade.py` through pytest's cache directory.
"""

import contextlib
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.interop.machines import SYSTEMD, Machine, boot_machine
from tests.interop.package_hosts import ADDRESSES, AS_ADMIN
from tests.interop.packaged_cluster import Host, connect
from tests.interop.processes import require_program, wait_until
from tests.interop.releases import debian_package
from tests.support.environment import download_environment
from tests.support.networks import temporary_network

pytestmark = pytest.mark.slow


def resolved_package(cache: Path) -> Path:
    """Download the systemd-resolved package that matches the installed systemd.

    Installing it on the host would replace the host's /etc/resolv.conf.
    """
    query = [require_program("dpkg-query"), "--show", "--showformat=${Version}", "systemd"]
    version = subprocess.check_output(query, text=True)
    package = cache / f"systemd-resolved-{version}.deb"
    if not package.exists():
        with tempfile.TemporaryDirectory(dir=cache) as folder:
            download = ["apt-get", "download", f"systemd-resolved={version}"]
            if subprocess.run(download, cwd=folder, env=download_environment()).returncode:
                pytest.skip(
                    f"systemd-resolved {version} is not installed, and cannot be downloaded"
                )
            next(Path(folder).glob("*.deb")).rename(package)
    return package


def start_resolved(machine: Machine, package: Path) -> None:
    machine.shell(f"""
        dpkg-deb --fsys-tarfile {package} | tar -x --keep-directory-symlink -C /
        ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
        systemd-sysusers && systemctl daemon-reload && systemctl start systemd-resolved
    """)


def test_one_command_per_host_creates_a_healthy_cluster(
    tmp_path: Path, cache: pytest.Cache
) -> None:
    require_program(str(SYSTEMD))
    require_program("curl")
    packages = cache.mkdir("debian-packages")
    package, resolved = debian_package("HEAD", packages), resolved_package(packages)
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(ADDRESSES)) as pool:
        hosts = []
        for name, address in ADDRESSES.items():
            (tmp_path / name / "files").mkdir(parents=True)
            machine = stack.enter_context(boot_machine(tmp_path / name, shared=[packages]))
            hosts.append(Host(name, address, machine))
        stack.enter_context(temporary_network())
        connect(hosts)
        first, *servers, client = hosts

        def install(host: Host) -> None:
            host.machine.shell(f"""
                hostname {host.name.upper()}.example.com
                dpkg --no-triggers --install {package}
            """)

        list(pool.map(install, hosts))
        assert "dns-forwarding.md" in client.machine.run("svcmesh", "init", "-forward-dns").stderr
        start_resolved(client.machine, resolved)
        first.machine.shell("""
            echo 'service { name = "web", port = 80 }' >/etc/svcmesh.d/web.hcl
            chmod 644 /etc/svcmesh.d/web.hcl
            mkdir -p /srv/web && echo hello >/srv/web/index.html
            systemd-run --unit=web python3 -m http.server --directory /srv/web 80
        """)

        output = first.machine.shell("svcmesh init")
        add_server, add_client = re.findall("SVCMESH_JOIN_TOKEN=.*", output)
        create = f"{AS_ADMIN} svcmesh join-token create -role=client -ephemeral"
        add_client = re.sub(r"svcmesh1\S+", first.machine.shell(create).strip(), add_client)
        commands = {client: f"{add_client} -forward-dns"} | dict.fromkeys(servers, add_server)
        list(pool.map(lambda host: host.machine.shell(commands[host]), commands))

        # Each command has returned only after its server got a vote.
        peers = first.machine.shell(f"{AS_ADMIN} svcmesh operator raft list-peers")
        assert sorted(re.findall(r"^(\S+) .* true\b", peers, re.MULTILINE)) == ["s1", "s2", "s3"]
        assert client.machine.shell("curl -sS http://web.service.consul") == "hello\n"
        assert client.machine.shell("systemctl is-enabled svcmesh") == "enabled\n"
        assert "already set up" in client.machine.shell(commands[client])

        def doctor() -> subprocess.CompletedProcess[str]:
            return first.machine.run("env", AS_ADMIN, "svcmesh", "doctor")

        wait_until(lambda: doctor().returncode == 0, what=lambda: doctor().stdout, every_s=1.0)
        print(output, doctor().stdout)  # noqa: T201 -- what `pytest -s` shows

        # The ephemeral client leaves when its host shuts down, but not when its agent restarts.
        client.machine.shell("systemctl restart svcmesh")
        assert "leaving the cluster" not in client.machine.shell("journalctl -u svcmesh")
        client.machine.run("systemctl", "--no-block", "exit")

        def members() -> str:
            return first.machine.shell(f"{AS_ADMIN} svcmesh members")

        wait_until(lambda: re.search(r"^c1 .* left ", members(), re.M), what=members, every_s=1.0)


def test_purge_stops_forwarding_dns_to_the_agent(tmp_path: Path, cache: pytest.Cache) -> None:
    packages = cache.mkdir("debian-packages")
    package, resolved = debian_package("HEAD", packages), resolved_package(packages)
    (tmp_path / "files").mkdir()
    with boot_machine(tmp_path, shared=[packages]) as machine:
        machine.shell(f"dpkg --no-triggers --install {package}")
        start_resolved(machine, resolved)
        machine.shell("svcmesh init -no-start -forward-dns -node=s1 -bind=127.0.0.1")
        assert "127.0.0.1:8600" in machine.shell("resolvectl dns")
        machine.shell("dpkg --no-triggers --purge svcmesh")
        assert "127.0.0.1:8600" not in machine.shell("resolvectl dns")
