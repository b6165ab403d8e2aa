"""The `cluster` fixture. A test that uses it runs in another process, on the simulated kernel."""

import os
import sys
import tempfile
import warnings
from contextlib import closing
from pathlib import Path

import pytest

from tests.simulation import isolation
from tests.simulation.cluster import Cluster


@pytest.fixture(scope="session")
def remote_pytest(pytestconfig, tmp_path_factory):
    if sys.platform != "linux":
        pytest.skip("the simulated kernel needs the socket options and clocks of Linux")
    directory = tmp_path_factory.mktemp("simulation") / "tmp"
    with closing(isolation.RemotePytest(pytestconfig, directory)) as remote:
        yield remote


@pytest.fixture
def cluster(request):
    """An empty `Cluster`. The test also fails if an agent logs a traceback."""
    if not isolation.is_simulating:
        yield request.getfixturevalue("remote_pytest")
        return
    seed = int(os.environ.get("SVCMESH_SEED", "1"))
    # The random part of the name is the same in every simulation.
    parent = Path(request.config.option.basetemp).parent
    directory = tempfile.mkdtemp(prefix=f"{os.getpid()}-", dir=parent)
    cluster = Cluster(Path(directory), seed)
    yield cluster
    replay = f"Replay with: SVCMESH_SEED={seed} pytest -m '' '{request.node.nodeid}'"
    request.node.add_report_section("call", "log", f"{cluster.log.summary()}\n{replay}")
    assert not cluster.log.tracebacks, cluster.log.tracebacks[0]


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if isolation.is_simulating or "cluster" not in pyfuncitem.funcargs:
        return None
    outcome, reason, sections, deprecations = pyfuncitem.funcargs["cluster"].run(pyfuncitem.nodeid)
    for text, filename, line in deprecations:  # Any other warning has failed the test.
        warnings.warn_explicit(text, DeprecationWarning, filename, line)
    for _, text in sections:
        pyfuncitem.add_report_section("call", "simulation", text)
    if outcome == "skipped":
        pytest.skip(reason)
    if outcome == "failed":
        pytest.fail(reason, pytrace=False)
    return True
