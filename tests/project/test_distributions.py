"""The wheel, the sdist and a Git URL each install a working agent outside the checkout.

These tests install the last commit, and need the package index.
"""

import json
import re
import sys
from pathlib import Path

import pytest
from dnslib import DNSRecord

from svcmesh import __version__
from tests.interop.processes import Child, fetch, killed_on_exit, wait_until
from tests.project.installers import PIP, ROOT, run
from tests.support.networks import OWN_ADDRESS

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a clone of the last commit, with a wheel and an sdist in `dist`."""
    if not (ROOT / ".git").exists():
        pytest.skip("the source tree is not a Git checkout")
    folder = tmp_path_factory.mktemp("clone")
    run("git", "clone", "--quiet", ROOT, folder, cwd=folder)
    # This builds the wheel from the sdist, as a release does.
    run(sys.executable, "-m", "build", cwd=folder)
    return folder


@pytest.mark.parametrize(
    "requirement",
    [
        pytest.param("{clone}/dist/svcmesh-{version}-py3-none-any.whl", id="wheel"),
        pytest.param("{clone}/dist/svcmesh-{version}.tar.gz", id="sdist"),
        pytest.param("git+file://{clone}", id="git"),
    ],
)
def test_installed_agent_serves_the_ui_and_dns(
    tmp_path: Path, clone: Path, requirement: str
) -> None:
    run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=tmp_path)
    install = ["install", "--no-compile", requirement.format(clone=clone, version=__version__)]
    run(*PIP, "--python", "venv/bin/python", *install, cwd=tmp_path)
    program = str(tmp_path / "venv/bin/svcmesh")

    about = json.loads(run(program, "version", "-format=json", cwd=tmp_path))
    assert about["Version"] == __version__
    assert re.fullmatch(r"[0-9a-f]{7,}", about["Revision"])
    assert run("git", "rev-parse", "HEAD", cwd=clone).startswith(about["Revision"])

    flags = ["-node=n1", f"-bind={OWN_ADDRESS}", f"-client={OWN_ADDRESS}", "-data-dir=data"]
    flags += ["-server", "-bootstrap-expect=1", "-ui", '-hcl=service { name = "web", port = 80 }']
    agent = Child([program, "agent", *flags], tmp_path / "agent.log", cwd=tmp_path)
    with killed_on_exit(agent):
        base = f"http://{OWN_ADDRESS}:8500"
        wait_until(lambda: b"n1" in fetch(f"{base}/v1/catalog/service/web"), what=agent.output)
        assets = re.findall(r'(?:href|src)="(/ui/[^"]+)"', fetch(f"{base}/ui/").decode())
        assert any(".js" in asset for asset in assets)
        for asset in assets:
            assert fetch(base + asset)
        packet = DNSRecord.question("web.service.consul").send(OWN_ADDRESS, 8600, timeout=60)
        assert [str(record.rdata) for record in DNSRecord.parse(packet).rr] == [OWN_ADDRESS]
        (member,) = json.loads(fetch(f"{base}/v1/agent/members"))
        assert member["Tags"]["svcmesh"] == __version__
