"""The arm64 release files in dist/, under QEMU: `make test-arm64`.

Without a binfmt handler, an arm64 program cannot start another. So the launchers, `init` and
restarts by `exec` are not run. QEMU also shows neither Arm's memory ordering nor its speed.
"""

import os
import subprocess
from pathlib import Path

import pytest
from dnslib import DNSRecord

from svcmesh import __version__
from tests.interop.processes import Child, Svcmesh, killed_on_exit, running, wait_until
from tests.interop.releases import ROOT

pytestmark = pytest.mark.platforms

DIST = ROOT / "dist"
ELF_MAGIC, EM_AARCH64 = b"\x7fELF", 183
KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    """The unpacked Debian package."""
    if "PLATFORM_TOOLS" not in os.environ:
        pytest.skip("run this with `make test-arm64`")
    (file,) = DIST.glob("*_arm64.deb")
    assert subprocess.check_output(["dpkg-deb", "--field", file, "Architecture"]) == b"arm64\n"
    root = tmp_path_factory.mktemp("arm64")
    subprocess.run(["dpkg-deb", "--extract", file, root], check=True)
    return root


@pytest.fixture
def python(package):
    """The command that runs the package's Python on the processor of a Raspberry Pi 4."""
    tools = Path(os.environ["PLATFORM_TOOLS"])
    qemu = [tools / "qemu/usr/bin/qemu-aarch64-static", "-cpu", "cortex-a72"]
    return [*qemu, "-L", tools / "arm64-libc", package / "usr/lib/svcmesh/libexec/svcmesh", "-IB"]


class EmulatedAgent(Svcmesh):
    """Runs the arm64 program with the name, address and data directory of a stopped agent."""

    def __init__(self, python, agent):
        self.name, self.address, self.folder = agent.name, agent.address, agent.folder
        arguments = agent.process.args[agent.process.args.index("agent") :]
        command = [*python, "-m", "svcmesh_cli.bundle", "svcmesh", *arguments]
        Child.__init__(self, command, agent.folder / "arm64.log")


def resolve(agent, name):
    response = DNSRecord.question(f"{name}.service.consul").send(agent.address, 8600, timeout=5)
    return [str(record.rdata) for record in DNSRecord.parse(response).rr]


def test_release_files_have_checksums_man_pages_and_only_arm64_programs(package):
    checksums = DIST / f"svcmesh_{__version__}_SHA256SUMS"
    output = subprocess.check_output(["sha256sum", "--check", checksums], cwd=DIST, text=True)
    assert output.count("_arm64.") == 2
    assert (package / "usr/share/man/man1/svcmesh-agent.1.gz").exists()
    files = [path for path in package.rglob("*") if path.is_file() and not path.is_symlink()]
    headers = [path.read_bytes()[:20] for path in files]
    assert {header[18] for header in headers if header.startswith(ELF_MAGIC)} == {EM_AARCH64}


def test_compiled_dependencies_load(python):
    modules = "aiohttp, cryptography.x509, httptools, msgpack, msgspec, orjson, psutil, re2, ssl"
    script = f"import platform, {modules}; print(platform.machine())"
    assert subprocess.check_output([*python, "-c", script], text=True) == "aarch64\n"


def test_arm64_server_takes_over_a_data_directory_and_leads_amd64_servers(
    python, network, tmp_path
):
    flags = ("-server", "-bootstrap-expect=3", f"-encrypt={KEY}", "-retry-join=127.0.0.1")
    s1, s2, s3 = (Svcmesh(f"s{n}", f"127.0.0.{n}", tmp_path, *flags) for n in (1, 2, 3))

    def put(agent, key):
        wait_until(lambda: agent.http(f"/v1/kv/{key}", method="PUT", body=1), what=agent.output)

    def voters():
        servers = s1.http("/v1/operator/raft/configuration")["Servers"]
        return {server["Node"]: server for server in servers if server["Voter"]}

    def make_s3_leader():
        if not (server := voters()["s3"])["Leader"]:
            s1.http(f"/v1/operator/raft/transfer-leader?id={server['ID']}", method="POST")
        return server["Leader"]

    with running(s1, s2, s3):
        wait_until(lambda: len(voters()) == 3, what=s1.output)
        put(s3, "from-amd64")
        s3.register(Name="stored")
        s3.terminate()

        arm = EmulatedAgent(python, s3)
        with killed_on_exit(arm):
            arm.wait_until_up()
            wait_until(make_s3_leader, what=arm.output, every_s=1)
            put(arm, "from-arm64")
            s1.register(Name="db")
            check = {"HTTP": "http://127.0.0.1:8500/v1/status/leader", "Interval": "1s"}
            arm.register(Name="web", Check=check)
            for agent, name, owner in (s1, "stored", arm), (s2, "web", arm), (arm, "db", s1):
                wait_until(lambda: resolve(agent, name) == [owner.address], what=name)  # noqa: B023 -- used at once
            arm.terminate()
        assert "Traceback" not in arm.output()

        s3.begin()
        wait_until(lambda: resolve(s3, "web") == [s3.address], what=s3.output)
        wait_until(lambda: len(s3.http("/v1/kv/from?recurse&stale")) == 2, what=s3.output)
