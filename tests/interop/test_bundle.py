"""The single file and the container image's file system, built from HEAD, in containers.

The build is shared with the tests of the Debian package through pytest's cache directory.
"""

import json
import re
import subprocess
import zipfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.interop.machines import Machine, boot_machine
from tests.interop.processes import require_program, wait_until
from tests.interop.releases import ROOT, artifacts

pytestmark = pytest.mark.slow

TOKEN_FILE = "/etc/svcmesh.d/private/management.token"
AS_ADMIN = f"CONSUL_HTTP_TOKEN_FILE={TOKEN_FILE}"
AGENT_PID = "$(systemctl show svcmesh --value -p MainPID)"


@pytest.fixture
def dist(cache: pytest.Cache) -> Path:
    return artifacts("HEAD", cache.mkdir("debian-packages"))


@pytest.fixture
def machine(tmp_path: Path, dist: Path) -> Iterator[Machine]:
    """A container that has the single file in /srv."""
    require_program("curl")
    (zipped,) = dist.glob("*.zip")
    with zipfile.ZipFile(zipped) as archive:
        archive.extractall(tmp_path / "files/srv")
    with boot_machine(tmp_path, shared=[dist, ROOT / "packaging"]) as booted:
        booted.shell("chmod 755 /srv /srv/svcmesh; rm -f /usr/sbin/policy-rc.d")
        yield booted


def test_checksums_match_and_the_single_file_has_at_most_50_mb(dist: Path) -> None:
    (checksums,) = dist.glob("*_SHA256SUMS")
    subprocess.run(["sha256sum", "--check", "--strict", checksums], cwd=dist, check=True)
    (zipped,) = dist.glob("*.zip")
    with zipfile.ZipFile(zipped) as archive:
        assert archive.namelist() == ["svcmesh"]
        assert archive.getinfo("svcmesh").file_size <= 50_000_000


def test_init_installs_a_unit_that_survives_a_new_file_and_then_the_package(
    machine: Machine, dist: Path
) -> None:
    init = "init -node=s1 -bind=127.0.0.1"
    refusal = machine.shell(f"cp /srv/svcmesh /tmp; ! /tmp/svcmesh {init} 2>&1")
    assert "Copy the file to /usr/local/bin" in refusal
    machine.shell("! getent passwd svcmesh && test ! -e /etc/svcmesh.d")

    output = machine.shell(f"""
        install /srv/svcmesh /usr/local/bin
        umask 077
        PYTHONHOME=/app /usr/local/bin/svcmesh {init}
    """)
    assert "The agent is running" in output
    assert machine.shell(f"ps -o user=,comm= {AGENT_PID}").split() == ["svcmesh", "svcmesh"]
    machine.shell(f"{AS_ADMIN} /usr/local/bin/svcmesh kv put color blue; systemctl reload svcmesh")

    def assert_runs_from(directory: str) -> None:
        assert machine.shell(f"readlink /proc/{AGENT_PID}/exe").startswith(directory)
        read = ("env", AS_ADMIN, "/srv/svcmesh", "kv", "get", "color")
        wait_until(lambda: machine.run(*read).stdout == "blue\n", what="the key", every_s=0.5)

    # The unit of 1.3.0 lacks both settings, and that of 1.4.0 the second.
    machine.shell("""
        sed -i "/^FileDescriptorStoreMax/d; /^RestartForceExitStatus/d" \\
            /etc/systemd/system/svcmesh.service
        systemctl daemon-reload && systemctl restart svcmesh
    """)
    journal = partial(machine.shell, "journalctl --unit=svcmesh")
    wait_until(lambda: "Run `svcmesh init -update-unit`" in journal(), what=journal, every_s=0.5)
    assert "runs /usr/local/bin/svcmesh" in machine.shell("/srv/svcmesh init -update-unit")
    assert machine.shell("systemctl show svcmesh --value -p FileDescriptorStoreMax") == "64\n"

    # A different checksum stands for a new release, which root has not run yet.
    machine.shell("""
        old=$(grep -aom1 'checksum=[0-9a-f]*' /srv/svcmesh | cut -d= -f2)
        line=$(grep -aom1 'tail -n +[0-9]*' /srv/svcmesh | cut -d+ -f2)
        { tail -n +$line /srv/svcmesh; gzip </dev/null; } >/tmp/archive
        head -n $((line - 1)) /srv/svcmesh | sed "s/$old/$(sha256sum </tmp/archive | cut -c-64)/" |
            cat - /tmp/archive >/tmp/new
        install /tmp/new /usr/local/bin/svcmesh
        systemctl restart svcmesh
    """)
    assert_runs_from("/var/lib/svcmesh/.cache/svcmesh/")

    manual = (ROOT / "docs/reference/packaging.md").read_text()
    (add_backup_unit,) = re.findall(r"\$ (svcmesh version .*)\n *\$ (.*-snapshot.service)", manual)
    machine.shell("\n".join(("PATH=/usr/local/bin:$PATH", *add_backup_unit)))

    (package,) = dist.glob("*.deb")
    assert "Delete /usr/local/bin/svcmesh" in machine.shell(f"dpkg --no-triggers -i {package}")
    assert_runs_from("/usr/lib/svcmesh/")
    assert machine.shell("systemctl is-enabled svcmesh") == "enabled\n"
    machine.shell("test -e /etc/systemd/system/multi-user.target.wants/svcmesh.service")

    # The manual's unit for backups works without the single file, too.
    machine.shell(f"""
        rm /usr/local/bin/svcmesh
        echo CONSUL_HTTP_TOKEN=$(cat {TOKEN_FILE}) >/etc/default/svcmesh-snapshot
        systemctl start svcmesh-snapshot
    """)
    wait_until(
        lambda: ".snap\n" in machine.shell("ls /var/backups/svcmesh"),
        what=lambda: machine.shell("journalctl --unit=svcmesh-snapshot"),
        every_s=0.5,
    )


def test_init_installs_the_unit_on_a_host_that_was_set_up_with_no_start(machine: Machine) -> None:
    init = "/srv/svcmesh init -node=s1 -bind=127.0.0.1"
    machine.shell(f"{init} -no-start; ! getent passwd svcmesh && ! systemctl cat svcmesh")
    assert "The agent is running" in machine.shell(init)
    assert machine.shell(f"ps -o user= {AGENT_PID}") == "svcmesh\n"


def test_agent_whose_cache_was_cleared_runs_checks_and_asks_for_a_restart(machine):
    machine.shell("systemd-run --unit=agent /srv/svcmesh agent -dev")

    def wait_for(text, path):
        get = ("curl", f"http://127.0.0.1:8500/{path}")
        wait_until(lambda: text in machine.run(*get).stdout, what=text, every_s=0.5)

    wait_for("8300", "v1/status/leader")
    check = {"Name": "c", "HTTP": "http://localhost:8500/v1/status/leader", "Interval": "1s"}
    machine.shell(f"""
        rm -r /var/cache/svcmesh
        curl -fX PUT -d '{json.dumps(check)}' http://127.0.0.1:8500/v1/agent/check/register
    """)
    wait_for("200 OK", "v1/agent/checks")
    wait_for("restart the agent", "ui/")
    assert "restart the agent" in machine.shell(
        "mkdir /srv/cache; SVCMESH_CACHE_DIR=/srv/cache /srv/svcmesh doctor 2>&1 || true"
    )
    # This command restores the files.
    machine.shell("/srv/svcmesh version")
    wait_for("<html", "ui/")


def test_image_runs_an_agent_as_root_or_as_any_user_on_a_read_only_root(
    machine: Machine, dist: Path
) -> None:
    machine.shell(f"""
        tar -xzf {dist}/*.tar.gz -C /opt
        cp {dist}/docker-entrypoint.sh /usr/local/bin
        sed -i '/^consul:/d' /etc/passwd /etc/group
        sh {ROOT}/packaging/container/setup.sh
        echo 'service {{ name = "web" }}' >/consul/config/web.hcl
    """)

    def run_agent(options: str, flags: str) -> str:
        """Run an agent until it serves its configuration. Return its user ID and name."""
        machine.shell(f"""
            systemd-run --collect --unit=agent {options} \\
                -E 'CONSUL_LOCAL_CONFIG={{"datacenter": "west"}}' \\
                /usr/local/bin/docker-entrypoint.sh agent -bootstrap -server -node=n1 {flags}
        """)
        url = "http://127.0.0.1:8500/v1/agent/service/web"
        wait_until(
            lambda: machine.run("curl", "-f", url).returncode == 0,
            what=lambda: machine.shell("journalctl --unit=agent"),
            every_s=0.2,
        )
        machine.shell("/usr/local/bin/docker-entrypoint.sh reload")
        assert json.loads(machine.shell(f"curl {url}"))["Datacenter"] == "west"
        process = machine.shell("ps -o uid=,comm= $(systemctl show agent --value -p MainPID)")
        machine.shell("systemctl stop agent")
        return " ".join(process.split())

    # The image of 1.1.0 ran as nobody, with its state in /data.
    read_only = "-p ProtectSystem=strict -p ReadWritePaths=/data -p ReadOnlyPaths=/dev/shm"
    flags = "-bind=127.0.0.1 -data-dir=/data"
    assert run_agent(f"--uid=65534 {read_only}", flags) == "65534 consul"
    node_id = machine.shell("cat /data/node-id")
    assert run_agent("", flags) == "100 consul"
    assert machine.shell("cat /data/node-id; find /data ! -uid 100") == node_id
    machine.shell("chown 0:0 /consul/data; chmod 755 /consul/data")
    assert run_agent("-E CONSUL_BIND_INTERFACE=lo", "") == "100 consul"
    assert machine.shell("stat -c %u /consul/data/node-id") == "100\n"
