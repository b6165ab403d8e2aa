"""The distribution `svcmesh-client` works without the agent and its dependencies."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import grimp
import psutil
import pytest

from cli.errors import CommandError
from cli.installation import require_one_release
from tests.interop.processes import wait_until
from tests.project.installers import PIP, ROOT, run

SETTINGS = tomllib.loads((ROOT / "packaging/client/pyproject.toml").read_text())
APPLICATION = """
from importlib.util import find_spec
from svcmesh.client import Client, Registration
from svcmesh.testing import dev_agent

assert not any(map(find_spec, ["gossip", "dnsserver", "svcmesh.agent", "click", "re2"]))
with dev_agent() as agent, Client(agent.address) as client:
    with client.register(Registration("api", port=8080)), client.lock("leader"):
        with client.picker("api") as picker, picker.use() as endpoint:
            print(endpoint.url("/"), flush=True)
            input()
"""


def test_client_imports_only_its_own_files_and_dependencies():
    files = SETTINGS["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"].values()
    modules = {
        ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for name in files
        for file in ROOT.glob(name if name.endswith(".py") else f"{name}/**/*.py")
    }
    graph = grimp.build_graph("svcmesh", include_external_packages=True, cache_dir=None)
    needed = set().union(*map(graph.find_modules_directly_imported_by, modules))
    needed |= {module.rsplit(".", 1)[0] for module in modules}
    # aiohttp depends on yarl, and only the pytest plugin imports pytest.
    assert needed - modules - sys.stdlib_module_names == {"aiohttp", "msgspec", "pytest", "yarl"}


def test_client_has_the_same_minimum_versions_as_the_agent():
    full = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert set(SETTINGS["project"]["dependencies"]) < set(full["dependencies"])
    assert SETTINGS["project"]["requires-python"] == full["requires-python"]


def test_commands_reject_a_client_of_another_release_in_their_environment(tmp_path):
    for name in ("svcmesh-1.3.0", "svcmesh_client-1.3.0", "svcmesh_plugin-2.0"):
        (tmp_path / f"{name}.dist-info").mkdir()
    require_one_release(tmp_path)
    (tmp_path / "svcmesh_client-1.3.0.dist-info").rename(tmp_path / "svcmesh_client-2.0.dist-info")
    with pytest.raises(CommandError) as caught:
        require_one_release(tmp_path)
    assert "(1.3.0 and 2.0)" in caught.value.text


@pytest.mark.slow
@pytest.mark.parametrize("source", ["wheel", "path", "git"])
def test_client_alone_registers_picks_and_locks(tmp_path, source):
    requirement = ROOT / "packaging/client"
    if source == "wheel":
        run(sys.executable, "-m", "build", "--wheel", "--outdir=.", requirement, cwd=tmp_path)
        (requirement,) = tmp_path.glob("svcmesh_client-*.whl")
    elif source == "git":
        requirement = f"git+{ROOT.as_uri()}#subdirectory=packaging/client"
    run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=tmp_path)
    run(*PIP, "--python", "venv/bin/python", "install", "--no-compile", requirement, cwd=tmp_path)
    command = [tmp_path / "venv/bin/python", "-I", "-c", APPLICATION]

    failed = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True)
    assert "AgentStartError: svcmesh-client does not include the agent" in failed.stderr

    env = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=env, text=True, **pipes) as application:
        assert application.stdout.readline() == "http://127.0.0.1:8080/\n"
        (agent,) = psutil.Process(application.pid).children()
        application.kill()
    wait_until(lambda: has_exited(agent), what="the agent ends with the killed application")


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
